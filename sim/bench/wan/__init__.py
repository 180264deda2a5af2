"""The latency of updates in clusters whose members are in different regions (a wide area network), on virtual time.

Start with `simulation.py`. `network.py` decides how long each message takes.
"""
