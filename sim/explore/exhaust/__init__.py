"""Explores every run of a small cluster: every order of messages, time-outs, disk writes and restarts, within stated limits.

Start with `search.py`. A *scope* (`scopes.py`) is a prepared state of a cluster with limits, for example three nodes with one
restart and two time-outs. The search visits every state that the cluster can reach within these limits. So it finds bugs that
random runs rarely hit, and it proves their absence within the scope. It runs the real protocol cores, the pure state machines of
the protocols, without replicas.
"""
