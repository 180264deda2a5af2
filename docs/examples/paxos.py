"""The old name of `sim.examples.paxos`."""

import sys

from sim.examples import paxos

sys.modules[__name__] = paxos
