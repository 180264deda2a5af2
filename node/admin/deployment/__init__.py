"""Writes the files of a cluster on several machines, for systemd or Kubernetes. Start with `files.py`."""
