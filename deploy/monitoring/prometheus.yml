# Prometheus configuration for MBI nodes. targets.json lists the nodes and is reloaded when it changes. The supplied file
# describes the Compose network; to monitor other nodes, replace it.
global:
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: mbi
    file_sd_configs:
      - files: [targets.json]
    # Use the node's name instead of its address as the instance label.
    relabel_configs:
      - source_labels: [node]
        target_label: instance
      - regex: node
        action: labeldrop
