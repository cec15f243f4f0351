apiVersion: 1
providers:
  - name: drachma
    type: file
    options:
      path: /etc/grafana/dashboards
