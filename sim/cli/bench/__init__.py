"""`ridethrough bench`. `command.py` lists its commands."""
