"""The commands of `ridethrough cluster`.

`options.py` defines the options that all commands share. Each other module defines a few commands. They call `LocalCluster`, or
`sim.local.operate` for what only commands need, and print the result.
"""
