"""`ridethrough cluster`. `command.py` lists its commands, and `options.py` has the options that they share.

The commands call `LocalCluster`, or `sim.local.operate` for what only commands need, and print the result.
"""
