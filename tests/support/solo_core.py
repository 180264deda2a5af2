"""A single core of any protocol. The test plays its peers, its disk and its clock."""

from collections.abc import Sequence
from typing import Any

from consensus.core import Core, EntryKind, Out, Record, Refusal, SnapshotMeta


class SoloCore[C: Core]:
    """Starts a core and collects its output. `now`: messages that it wants to send at once. `wait`: messages that it wants to
    send after its `records` are on disk. `sync` writes these records."""

    def __init__(self, core: C, journal: Sequence[Record], snapshot: SnapshotMeta | None) -> None:
        self.core = core
        self.clock = 1_000_000
        self.out = Out()
        self.journal = list(journal)
        self.records: list[Record] = []
        self.now: list[tuple[str, Any]] = []
        self.wait: list[tuple[str, Any]] = []
        self.committed: list[bytes] = []
        self.reads: list[tuple[int, int]] = []
        self.refused: list[tuple[int, Refusal]] = []
        self.installs: list[tuple[str, SnapshotMeta]] = []
        core.recover(self.journal, snapshot)
        core.start(self.clock, self.out)
        self.take()

    def take(self) -> None:
        """Collect the output of the core."""
        out = self.out
        self.now += out.now
        self.wait += out.wait
        self.records += out.records
        self.committed += out.committed
        self.reads += out.reads
        self.refused += out.refused_reads
        if out.install is not None:
            self.installs.append(out.install)
        out.clear()

    def give(self, sender: str, message: Any) -> None:
        """Deliver a message to the core."""
        self.core.receive(sender, message, self.clock, self.out)
        self.take()

    def sync(self) -> None:
        """Make all records durable."""
        self.journal += self.records
        self.records = []
        self.core.persisted(self.out.ticket, self.clock, self.out)
        self.take()

    def propose(self, *payloads: bytes) -> Refusal | None:
        refusal = self.core.propose([(int(EntryKind.BLOCK), payload) for payload in payloads], self.clock, self.out)
        self.take()
        return refusal

    def read(self, token: int, lazy: bool = False) -> None:
        self.core.read(token, self.clock, self.out, lazy)
        self.take()
