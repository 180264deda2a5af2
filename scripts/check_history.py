"""The same as `ridethrough check-history`."""

from sim.cli import launch

if __name__ == "__main__":
    launch("check-history")
