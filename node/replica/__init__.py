"""A replica joins a protocol core, the storage, the clients' requests and the replicated state.

Start with `replica.py`. In each turn, a `Replica` handles all that has arrived, and returns what to write and send.
"""
