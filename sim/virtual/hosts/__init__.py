"""A simulated computer. Start with `host.py`, whose `Host` joins the other parts. They see it as `base.BaseHost`."""
