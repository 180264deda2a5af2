"""`python -m sim.cli` is the command `ridethrough`."""

from sim.cli import main

if __name__ == "__main__":
    main()
