"""The commands of `ridethrough cluster`.

`options.py` defines the options that all commands share. Each other module defines a few commands. They call `sim.local.operate`
or the supervisor, which runs the nodes, and print the result.
"""
