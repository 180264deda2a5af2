"""Operating a cluster: files for deployments (systemd, Kubernetes), import of interactions, and export of the model."""
