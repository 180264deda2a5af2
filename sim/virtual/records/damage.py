"""The lasting damage that the faults of a run have done on purpose. Faults write it down, and oracles and checks read it, so
that they do not blame a node for what was done to it."""

from dataclasses import dataclass


@dataclass(slots=True, frozen=True, eq=False)
class DiskCopy:
    """A copy of a node's disk that a fault will put back. It has the log up to `index`, and was made during the process with the
    number `life`. The disk of a new installation has 0 for both."""

    node: str
    index: int
    life: int


class DamageRecord:
    """Which nodes have a damaged disk or a wrong state, and which committed entries may be lost."""

    def __init__(self) -> None:
        self.excused: dict[str, str] = {}
        """Nodes with permanent damage because of a fault -> what was damaged. Oracles accept that such a node refuses to start or
        to serve."""
        self.diverged: dict[str, int] = {}
        """Nodes whose state was made to diverge from the log -> the index from which on it is wrong. Clients ignore their
        replies."""
        self.harmed: dict[str, int] = {}
        """Like `diverged`, but entries are never removed: snapshots that a node sent before it was repaired may still be in
        use."""
        self.divergence_noticed = False
        """Whether the nodes have found states to differ since `diverged` was last empty."""
        self.copy: DiskCopy | None = None
        """The copy for the latest blackout."""
        self.restored: dict[str, None] = {}
        """Nodes that were started on an older copy of their disk, or on a fresh one, and were not told so."""
        self.at_risk: tuple[int, int] | None = None
        """(term, index) of the last committed entry before a blackout, if an older disk has left it on too few nodes."""
        self.loss_excused = False
        """Whether a leader was elected without that entry, and no node could have prevented it."""

    def note_divergence(self, node: str, index: int, why: str) -> None:
        """Note that a node's state is wrong from `index` on. `why`: for `excused`."""
        if not self.diverged:
            self.divergence_noticed = False  # what the nodes found before was repaired
        self.diverged.setdefault(node, index)
        self.harmed.setdefault(node, index)
        self.excused[node] = why

    def state_replaced(self, node: str, index: int) -> None:
        """Update `diverged` after a node has installed a snapshot up to `index`. The new state is wrong if the sender's was."""
        self.diverged.pop(node, None)
        # It is not known who sent the snapshot. So every other node whose state was ever wrong at that index counts as a possible
        # sender.
        senders = [other for other, harmed in self.harmed.items() if harmed <= index and other != node]
        if senders:
            self.note_divergence(node, index, f"it may have installed a snapshot from {senders[0]}, whose state had diverged")
