# Prometheus settings for a cluster. Each address is node.http of a node file or front.http of a front file, on which the
# process must listen for Prometheus. The instance is the name of the node or front, as posthousectl shows it: alerts have it.
# One job for each cluster; its name must begin with posthouse.
rule_files:
  - alerts.yml

scrape_configs:
  - job_name: posthouse
    scrape_interval: 15s
    static_configs:
      - { targets: ["10.20.0.11:9180"], labels: { instance: n1 } }
      - { targets: ["10.20.0.12:9180"], labels: { instance: n2 } }
      - { targets: ["10.20.0.13:9180"], labels: { instance: n3 } }
      - { targets: ["10.20.0.11:9190"], labels: { instance: front-n1 } }
