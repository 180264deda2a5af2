"""The clients of a simulated cluster: lightweight ones (`client.py`), and the project's own on simulated connections."""
