"""Overload: users who retry, nodes with limited capacity, and the load above which a cluster no longer recovers by itself.

Start with `crowd.py`, which simulates users and the query queue of real nodes, without log and network. `sweep.py` varies the
load and the outage.
"""
