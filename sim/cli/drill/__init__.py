"""`ridethrough drill`. `command.py` lists its commands."""
