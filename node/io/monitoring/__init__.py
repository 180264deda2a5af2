"""A node's metrics and alarms, and the files for Prometheus and Grafana that are made from them."""
