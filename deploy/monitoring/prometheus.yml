# Prometheus for three ringfort nodes and the HAProxy in front of them.
# See docs/monitoring.md. Validate changes with: promtool check config prometheus.yml

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml
  - alerts.yml

# Uncomment to send alerts to an Alertmanager.
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: [alerts.example.com:9093]

scrape_configs:
  # Scrape each node directly: a load balancer would pick a different node each time.
  - job_name: ringfort
    static_configs:
      - targets:
          - host1:8379
          - host2:8379
          - host3:8379
    # A user with +@status. The file lies beside this one. Remove these lines if the nodes have no password.
    basic_auth:
      username: monitoring
      password_file: ringfort-password

  # Remove this job if you do not use HAProxy.
  - job_name: haproxy
    static_configs:
      - targets:
          - 127.0.0.1:8404
