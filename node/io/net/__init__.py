"""Connections between nodes and with clients: frames, queues and their memory, and the main loop (`reactor.py`)."""
