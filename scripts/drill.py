"""The same as `ridethrough drill`."""

from sim.cli import launch

if __name__ == "__main__":
    launch("drill")
