"""`ridethrough model`. `sim.cli.model_commands` lists its commands. They share options and errors with `ridethrough cluster`."""
