"""The old name of `sim.examples.bank`."""

import sys

from sim.examples import bank

sys.modules[__name__] = bank
