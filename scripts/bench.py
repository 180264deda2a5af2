"""The same as `ridethrough bench`."""

from sim.cli import launch

if __name__ == "__main__":
    launch("bench")
