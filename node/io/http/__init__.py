"""A node's HTTP interface. Start with `api.py`, which has the routes, or with `listen.py`, which serves connections."""
