# A network of 4 validators and 1 observer on this machine, for evaluation and testing.
#
#   docker compose up -d --build      create the keys (first run only) and start; the API is at http://127.0.0.1:26101
#   docker compose up -d --build --scale sample=0  the same, without the sample economy
#   docker compose run --rm mbi tx send --from alice --to bob --asset issuer/MYR --amount 100
#   docker compose run --rm shell     open a shell in which the tutorials work as they are written
#   docker compose run --rm bench --rate 500 --duration 60
#   docker compose --profile monitoring up -d      add Prometheus (127.0.0.1:9090) and Grafana (127.0.0.1:3000)
#   docker compose --profile monitoring down -v    remove everything, including the keys and the chain
#
# This file was written by: mbi localnet compose --validators 4 --observers 1
# It reads these optional variables:
#
#   MBI_HTTP_PORT, PROMETHEUS_PORT, GRAFANA_PORT    published ports
#   MBI_IMAGE, PROMETHEUS_IMAGE, GRAFANA_IMAGE      image names
#   BASE, RUST_BASE                                 base images of the build
#   MBI_BUILD_NETWORK                               Docker network of the build
#
# Use it for development only. Here one service creates all keys, whereas in production each organisation creates its
# own; see docs/operating/founding.md.

x-hardened: &hardened
  image: ${MBI_IMAGE:-mbi-node:0.7.0}
  # The init service builds this image. Never pull it, because a third party could publish an image with this name.
  pull_policy: never
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 64
  mem_limit: 2g
  init: true
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-node: &node
  <<: *hardened
  # Docker also restarts after exit code 2, when a restart cannot help, so the attempts are limited. After a reboot,
  # `docker compose up -d` brings the nodes back. Do not use this policy in production; see
  # docs/operating/running.md#containers.
  restart: on-failure:5
  # A node normally stops within five seconds.
  stop_grace_period: 15s
  depends_on:
    init: {condition: service_completed_successfully}
  networks: [nodes]

# The tools run only through `docker compose run`. They work in the folder that contains this file.
x-tool: &tool
  <<: *hardened
  profiles: [tools]
  # The entry point run-as-owner needs these privileges to become the owner of that folder, and then gives them up.
  user: "0:0"
  cap_add: [CHOWN, DAC_OVERRIDE, KILL, SETGID, SETPCAP, SETUID]
  # `mbi bench run` can start a whole network inside the container.
  pids_limit: 1024
  mem_limit: 8g
  working_dir: /work
  environment:
    MBI_NODE: http://obs-1:26101
    MBI_KEYS: /var/lib/mbi/accounts
  healthcheck: {disable: true}
  networks: [nodes]
  volumes: [".:/work", "network:/network:ro", "tools:/var/lib/mbi"]

x-monitoring: &monitoring
  <<: *hardened
  pull_policy: missing
  profiles: [monitoring]
  restart: unless-stopped
  # These services reach the nodes through `nodes` and publish their ports through `edge`.
  networks: [nodes, edge]

services:
  # Creates the genesis, and each node's home in its own volume. Later runs keep them.
  init:
    <<: *hardened
    pull_policy: build
    build:
      context: .
      network: ${MBI_BUILD_NETWORK:-default}
      # Each is passed on only if it is set, so the defaults are those of the Dockerfile.
      args: [BASE, RUST_BASE]
    command: [localnet, init, --dir, /network, --containers, --validators, "4", --observers, "1"]
    # No node runs in this container, so the image's health check does not apply.
    healthcheck: {disable: true}
    network_mode: none
    volumes:
      - network:/network
      - "gov-1:/network/nodes/gov-1"
      - "com-1:/network/nodes/com-1"
      - "gov-2:/network/nodes/gov-2"
      - "com-2:/network/nodes/com-2"
      - "obs-1:/network/nodes/obs-1"
      # `docker compose down -v` overlooks a volume that only the services of a profile use.
      - tools:/tools:ro

  "gov-1":
    <<: *node
    volumes: ["gov-1:/var/lib/mbi"]

  "com-1":
    <<: *node
    volumes: ["com-1:/var/lib/mbi"]

  "gov-2":
    <<: *node
    volumes: ["gov-2:/var/lib/mbi"]

  "com-2":
    <<: *node
    volumes: ["com-2:/var/lib/mbi"]

  # Only nodes that are also on the network `edge` are reachable from the host.
  "obs-1":
    <<: *node
    networks: [nodes, edge]
    ports: ["127.0.0.1:${MBI_HTTP_PORT:-26101}:26101"]
    volumes: ["obs-1:/var/lib/mbi"]

  # Adds the sample economy and exits. It continues if it was interrupted, and later runs have no effect.
  sample:
    <<: *node
    command: [localnet, populate, --node, "http://obs-1:26101", --key-dir, /network/accounts]
    healthcheck: {disable: true}
    volumes: ["network:/network:ro"]

  # The `mbi` command, with the keys of the test accounts. Keys that you create are kept in the `tools` volume.
  mbi:
    <<: *tool
    entrypoint: [run-as-owner, mbi]
    command: [--help]

  # A shell with the `mbi` command, the same keys, and Python with the SDK.
  shell:
    <<: *tool
    entrypoint: [run-as-owner, bash]

  # The load generator, which sends to all validators in turn. It saves its report in a new folder bench-TIMESTAMP.
  bench:
    <<: *tool
    profiles: [bench]
    entrypoint:
      - run-as-owner
      - mbi
      - bench
      - run
      - --url=http://gov-1:26101
      - --url=http://com-1:26101
      - --url=http://gov-2:26101
      - --url=http://com-2:26101
    command: [--rate, "200", --duration, "20"]

  prometheus:
    <<: *monitoring
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.17.0}
    # The unprivileged user that the image uses by default.
    user: "65534:65534"
    command:
      - --config.file=/etc/prometheus/prometheus-compose.yml
      - --storage.tsdb.path=/prometheus
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./deploy/monitoring:/etc/prometheus:ro
      - ./deploy/monitoring/targets.json:/etc/prometheus/targets.json:ro
      - prometheus:/prometheus

  grafana:
    <<: *monitoring
    image: ${GRAFANA_IMAGE:-grafana/grafana:13.4.1}
    user: "472:472"
    # Each bundled data source is a process with several threads.
    pids_limit: 512
    environment:
      # Access is anonymous and read-only. Login is disabled, so there is no password to manage.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      # Otherwise Grafana updates its plugins at every start, which fails on a read-only root and unloads the data source.
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/boards/mbi.json
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    volumes:
      - ./deploy/monitoring/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/monitoring/grafana/boards:/etc/grafana/boards:ro
      - grafana:/var/lib/grafana

networks:
  # An internal network has no route to or from the outside.
  nodes: {internal: true}
  edge: {}

volumes:
  network: {}
  tools: {}
  "gov-1": {}
  "com-1": {}
  "gov-2": {}
  "com-2": {}
  "obs-1": {}
  prometheus: {}
  grafana: {}
