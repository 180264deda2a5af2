"""The old name of `sim.examples.fixed_leader`."""

import sys

from sim.examples import fixed_leader

sys.modules[__name__] = fixed_leader
