"""The old name of `sim.examples.bank_total`."""

import sys

from sim.examples import bank_total

sys.modules[__name__] = bank_total
