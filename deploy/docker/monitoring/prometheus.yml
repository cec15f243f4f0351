global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  # The alerts expect this name.
  - job_name: drachma
    scheme: https
    tls_config:
      ca_file: /identity/ca.pem
      cert_file: /identity/prometheus.pem
      key_file: /identity/prometheus.pem
      server_name: node.drachma
    static_configs:
      - targets: ["n1:9100", "n2:9100", "n3:9100"]
    # Written when the second group is added, so that its nodes do not count as down before.
    file_sd_configs:
      - files: [/targets/*.yml]
