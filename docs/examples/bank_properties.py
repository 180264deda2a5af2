"""The old name of `sim.examples.bank_properties`. pytest needs a module of its own for each file, so the names are copied."""

from sim.examples.bank_properties import *  # noqa: F403
