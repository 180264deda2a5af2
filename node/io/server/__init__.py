"""The process of a node. Start with `server.py`; `command.py` is its command line."""
