"""A simulated cluster: virtual time, network, disks, power and clients. Its nodes run the code of real nodes, except for the
parts that use sockets, files or threads.

Start with `world.py`, then read `host.py`, a simulated machine with its node.
"""
