"""The old name of `sim.examples.brown_out`."""

import sys

from sim.examples import brown_out

sys.modules[__name__] = brown_out
