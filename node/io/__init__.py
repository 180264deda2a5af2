"""The I/O layer of a node, and the client of a cluster: trio, sockets, TLS, files and clocks.

Start with `server/`, the process of a node, or with `client/`.
"""
