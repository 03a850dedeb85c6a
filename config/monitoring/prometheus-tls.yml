# Scrapes a cluster whose nodes require a client certificate. See docs/handbook/monitoring.md.
#
# Replace the addresses, the cluster's name and the nodes' names. Keep the job names and the
# label names: alerts.yml and dashboard.json use them.

global:
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: etcd-manager
    # The agents' metrics port is plain HTTP even if the cluster uses TLS.
    # An agent polls every host for each scrape, which takes longer while one is unreachable.
    scrape_interval: 30s
    scrape_timeout: 25s
    static_configs:
      - targets: ["10.0.0.1:2377", "10.0.0.2:2377", "10.0.0.3:2377"]
        labels: { cluster: prod }

  - job_name: etcd
    scrape_interval: 15s
    scheme: https
    # From `etcd-manager pki issue prometheus --for client`. The paths are relative to this file.
    tls_config:
      ca_file: etcd/ca.pem
      cert_file: etcd/client.pem
      key_file: etcd/client-key.pem
    static_configs:
      - targets: ["10.0.0.1:2379"]
        labels: { cluster: prod, node: n1 }
      - targets: ["10.0.0.2:2379"]
        labels: { cluster: prod, node: n2 }
      - targets: ["10.0.0.3:2379"]
        labels: { cluster: prod, node: n3 }
