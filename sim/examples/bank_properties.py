"""Property-based tests of a simulated cluster, with Hypothesis. Run them with `pytest sim/examples/bank_properties.py`.
Hypothesis shrinks a failing example to a small schedule of faults, or to a few steps, before it prints it."""

from dataclasses import replace

from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import rule

from ridethrough import Plan
from ridethrough.strategies import WorldMachine, plans, run
from sim.examples.bank import ACCOUNTS, EACH, TOTAL

BANK = Plan(
    0, machine="sim.examples.bank:Bank", oracles=("sim.examples.bank_total:BankTotal",), nodes=3, clients=3, operations=30
)
SETTINGS = settings(
    max_examples=30,
    stateful_step_count=20,
    deadline=None,
    phases=(Phase.generate, Phase.shrink),  # without the phase `explain`, which runs the simulation hundreds of times more
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)


@SETTINGS
@given(plans(BANK, kinds=["outage", "trap", "partition", "wipe"]))
def test_no_money_is_made_or_lost_whatever_the_schedule(plan: Plan) -> None:
    result = run(plan)
    assert result.acknowledged


class Teller(WorldMachine):
    """Hypothesis chooses the steps: those of `WorldMachine`, and `audit`, which checks the total of all accounts on one node."""

    plan = replace(BANK, operations=0)
    kinds = ("outage", "trap", "partition", "kill")

    @rule(node=st.integers(0, 2))
    def audit(self, node: int) -> None:
        replica = self.node(node).replica
        if replica is not None:
            assert replica.state.query(TOTAL) == b"%d" % (ACCOUNTS * EACH)


TestTeller = Teller.TestCase
TestTeller.settings = SETTINGS
