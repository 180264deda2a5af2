"""The same as `ridethrough cluster`."""

from sim.cli import launch

if __name__ == "__main__":
    launch("cluster")
