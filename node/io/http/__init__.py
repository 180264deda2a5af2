"""A node's HTTP server.

A request passes through `listen.py` and `connection.py` (sockets), `wire.py` (bytes), `overload.py`, and `api.py`, which finds
its handler in `routes/`. Handlers reach the node only through `calls.py`. The most common rank request takes a shorter way:
`direct.py`.
"""
