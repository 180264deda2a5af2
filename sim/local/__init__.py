"""Clusters of real processes on this machine: their folder, the relay that forwards their network traffic and can disturb it, and
the supervisor that starts processes and simulates power cuts.

Start with `supervisor.py`, then read `relay.py`. `commands/` contains the commands of `ridethrough cluster`. This package may
import `sim.native` and the packages that `sim.native` may import, but not `sim.report`, `sim.drill` or `sim.explore`.
"""
