"""A node's HTTP server.

A request passes through `listen.py` and `connection.py` (sockets), `wire.py` (bytes), `overload.py`, and `api.py`, which finds
its handler in `routes/`. Handlers reach the node only through `calls.py`. The most common rank request takes a shorter way:
`direct.py`.

We wrote the HTTP server ourselves, because it must be able to refuse a request before parsing it, and to notice that a client has
disconnected. It is also more than ten times as fast as h11.
"""
