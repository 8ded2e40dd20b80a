# Scrapes a cluster of three nodes and evaluates alerts.yml beside this file. See docs/metrics.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["db1:7201", "db2:7201", "db3:7201"] # the nodes' admin ports
    # If the cluster has passwords: ACL SETUSER prometheus on >password +info
    # basic_auth:
    #   username: prometheus
    #   password_file: /etc/prometheus/quorate-password
    # If the admin port takes only TLS:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/quorate-authority.pem

  # If you run `quorate relay --metrics`: all relays, including standbys. See docs/postgres.md.
  # - job_name: quorate-relay
  #   static_configs:
  #     - targets: ["app1:7400", "app2:7400"]
