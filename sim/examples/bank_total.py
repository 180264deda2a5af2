"""An oracle for the state machine `sim.examples.bank`. It checks after every log entry that the total of all accounts on the
node is still the initial total."""

from ridethrough import Host, Oracle
from sim.examples.bank import ACCOUNTS, EACH, TOTAL


class BankTotal(Oracle):
    name = "bank total"

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        assert host.replica is not None
        total = int(host.replica.state.query(TOTAL))
        if total != ACCOUNTS * EACH:
            self.violated(
                f"the accounts of {host.name} have a total of {total} at index {index}, not {ACCOUNTS * EACH}", host.name
            )
