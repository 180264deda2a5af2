"""The clients of a simulated world: lightweight ones (`client.py`), and the project's own on simulated connections."""
