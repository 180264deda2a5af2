"""The process that runs the nodes of a local cluster and cuts their power.

Start with `supervisor.py`. `daemon.py` is the process, and `control.py` sends requests to it.
"""
