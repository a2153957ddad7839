# A network of four validators and one observer on this machine, for evaluation and testing.
#
#   docker-compose up -d --build      create the keys (first run only) and start; the API is at http://127.0.0.1:26101
#   docker-compose run --rm mbi tx send --from alice --to bob --asset issuer/MYR --amount 100 --wait
#   docker-compose run --rm bench --rate 500 --duration 60
#   docker-compose --profile monitoring up -d      add Prometheus (127.0.0.1:9090) and Grafana (127.0.0.1:3000)
#   docker-compose --profile monitoring down -v    remove everything, including the keys and the chain
#
# This file works with Compose v1.29 and v2, and reads these optional variables:
#
#   MBI_HTTP_PORT, PROMETHEUS_PORT, GRAFANA_PORT    published ports
#   MBI_IMAGE, PROMETHEUS_IMAGE, GRAFANA_IMAGE      image names
#   BASE                                            base image of the build
#   MBI_BUILD_NETWORK                               Docker network of the build
#
# Use it for development only. Here one service creates all keys, whereas in production each organisation creates its
# own; see docs/operating.md.

x-hardened: &hardened
  image: ${MBI_IMAGE:-mbi-node:0.1.0}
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
  # Exit code 2 means that a restart cannot help. Docker cannot tell exit codes apart, so the attempts are limited.
  restart: on-failure:5
  # A node normally stops within five seconds.
  stop_grace_period: 15s
  depends_on:
    init: {condition: service_completed_successfully}
  networks: [nodes]

x-monitoring: &monitoring
  <<: *hardened
  pull_policy: if_not_present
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
      args:
        BASE: ${BASE:-python:3.12-slim-bookworm}
    command: [localnet, init, /network, --containers, --validators, "4", --observers, "1"]
    # No node runs in this container, so the image's health check does not apply.
    healthcheck: {disable: true}
    network_mode: none
    volumes:
      - network:/network
      - gov-1:/network/nodes/gov-1
      - com-1:/network/nodes/com-1
      - gov-2:/network/nodes/gov-2
      - com-2:/network/nodes/com-2
      - obs-1:/network/nodes/obs-1

  gov-1:
    <<: *node
    volumes: ["gov-1:/var/lib/mbi"]

  com-1:
    <<: *node
    volumes: ["com-1:/var/lib/mbi"]

  gov-2:
    <<: *node
    volumes: ["gov-2:/var/lib/mbi"]

  com-2:
    <<: *node
    volumes: ["com-2:/var/lib/mbi"]

  # The observer is the only node that is reachable from the host.
  obs-1:
    <<: *node
    networks: [nodes, edge]
    ports: ["127.0.0.1:${MBI_HTTP_PORT:-26101}:26101"]
    volumes: ["obs-1:/var/lib/mbi"]

  # The `mbi` command with the keys of the funded accounts. It runs only through `docker-compose run`.
  mbi:
    <<: *hardened
    profiles: [tools]
    environment:
      MBI_NODE: http://obs-1:26101
      MBI_KEYS: /network/accounts
    healthcheck: {disable: true}
    networks: [nodes]
    volumes: ["network:/network:ro"]

  # The load generator, which sends to all validators in turn. It saves its reports in the `bench` volume.
  bench:
    <<: *hardened
    profiles: [bench]
    entrypoint: [mbi, bench, run, --url, "http://gov-1:26101", --url, "http://com-1:26101",
                 --url, "http://gov-2:26101", --url, "http://com-2:26101"]
    command: [--rate, "200", --duration, "20"]
    environment:
      MBI_KEYS: /network/accounts
    healthcheck: {disable: true}
    networks: [nodes]
    volumes: ["network:/network:ro", "bench:/var/lib/mbi"]

  prometheus:
    <<: *monitoring
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v2.53.4}
    # The unprivileged user that the image uses by default.
    user: "65534:65534"
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.size=512MB
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./deploy/monitoring:/etc/prometheus:ro
      - prometheus:/prometheus

  grafana:
    <<: *monitoring
    image: ${GRAFANA_IMAGE:-grafana/grafana:11.6.0}
    user: "472:472"
    environment:
      # Access is anonymous and read-only. Login is disabled, so there is no password to manage.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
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
  gov-1: {}
  com-1: {}
  gov-2: {}
  com-2: {}
  obs-1: {}
  bench: {}
  prometheus: {}
  grafana: {}
