"""The simulated network. Start with `network.py`."""
