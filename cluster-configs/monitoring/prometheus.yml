# Scrapes the masters, and every worker through a master. Replace the addresses, and put ca.crt, client.crt and
# client.key next to this file. See docs/guides/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: balsa-masters
    scheme: https
    tls_config: &tls {ca_file: ca.crt, cert_file: client.crt, key_file: client.key}
    static_configs:
      - targets: ["10.0.0.1:6443", "10.0.0.2:6443", "10.0.0.3:6443"]
  - job_name: balsa-workers
    scheme: https
    tls_config: *tls
    # 10.0.0.100 is the virtual IP or load balancer of the masters.
    http_sd_configs:
      - {url: "https://10.0.0.100:6443/metrics/targets", refresh_interval: 15s, tls_config: *tls}
