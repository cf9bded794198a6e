# Watches the local cluster of ./scripts/cluster.sh up, from the root of the project:
#
#   prometheus --config.file=deploy/prometheus/prometheus.yaml --storage.tsdb.path=/tmp/prometheus
#
# For a cluster of your own, put its nodes' HTTP addresses below. docs/monitoring.md has more.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yaml

# Where firing alerts go:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["127.0.0.1:9093"]

scrape_configs:
  # The alert rules expect this job name.
  - job_name: starling
    # If the nodes use TLS:
    # scheme: https
    # tls_config:
    #   ca_file: starling-certs/authority.pem
    # If the nodes require a token:
    # authorization:
    #   credentials_file: prometheus.token
    # Both paths are relative to this file.
    # Without a token or TLS, name each node by its IP address, its `advertise_http`, or one of its `allowed_hosts`.
    static_configs:
      - targets: ["127.0.0.1:7070", "127.0.0.1:7080", "127.0.0.1:7090"]
        labels:
          cluster: local

  # Every `starling backup follow --metrics HOST:PORT`, also those that wait. The alert rules expect this job name.
  # A recorder serves plain HTTP, and needs no token. Without targets, the job causes no alert.
  - job_name: starling-history
    static_configs:
      - targets: []  # such as ["127.0.0.1:7069"]
        labels:
          cluster: local
