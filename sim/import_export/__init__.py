"""Import of interactions from files into the ranking model of a cluster, and export of the model. `commands.py` has the commands
of `ridethrough cluster`.
"""
