"""The same as `ridethrough partition`."""

from sim.cli import launch

if __name__ == "__main__":
    launch("partition")
