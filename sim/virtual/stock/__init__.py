"""The built-in protocols and state machines as subjects of simulated runs. `sim.virtual.subjects` loads them by name."""
