"""The parts of a simulated machine. `sim.virtual.host.Host` joins them; they see it as `base.BaseHost`."""
