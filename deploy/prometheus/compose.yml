# Scrapes the API service of compose.yaml over the Compose network.
global:
  scrape_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: suite
    static_configs:
      - targets: ["api:5000"]
