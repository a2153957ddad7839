apiVersion: 1
providers:
  - name: mbi
    type: file
    # docker-compose.yml mounts the dashboards at this path.
    options: {path: /etc/grafana/boards}
    allowUiUpdates: false
