"""What a run knows of the committees of a BFT cluster whose members can change (`consensus.bft.epochs.lineage`)."""

from dataclasses import dataclass

from consensus.bft.roster import Roster


@dataclass(slots=True)
class ChangeRequest:
    """An operator has asked the process `life` of a member for a roster. `committed_index`: how far the member had committed the
    log then. `until`: when the request ends or has ended, by the member's clock."""

    life: int
    committed_index: int
    until: int


class LineageRecord:
    """The oracle `sim.virtual.oracles.bft_epochs.Epochs` adds the committees, and simulated operators add the rest."""

    def __init__(self, founders: Roster) -> None:
        self.rosters = [founders]
        """The rosters of all epochs that a node has entered."""
        self.handovers: list[bytes] = []
        self.requested: dict[bytes, Roster] = {}
        """Digest -> roster, for all that an operator has ever asked for."""
        self.requests: dict[tuple[str, bytes], ChangeRequest] = {}
        """(member, digest of a roster) -> the latest request for it."""
        self.established_epoch = founders.epoch
        """The newest epoch whose working members all have its first state on their disks."""
        self.kept: dict[str, int] = {}
        """Node -> how many handovers it keeps beside its configuration, where they survive the loss of its disk."""
        self.odd_snapshots: set[tuple[str, int]] = set()
        """(node, index) of the snapshots to which a fault has given other bytes, although their states are right."""
        self.turncoats: list[str] = []
        """The nodes that have become Byzantine after they left. They do not count against the tolerance of any committee."""

    @property
    def newest(self) -> Roster:
        return self.rosters[-1]

    def note_request(self, member: str, roster: Roster | None, request: ChangeRequest, now: int) -> None:
        """Note that a member has accepted a request, which ends its earlier ones. `now`: by the member's clock."""
        digest = b"" if roster is None else roster.digest()
        for (name, other), earlier in self.requests.items():
            if name == member and other != digest:
                earlier.until = min(earlier.until, now)
        if roster is not None:
            self.requested[digest] = roster
            first = self.requests.setdefault((member, digest), request)
            if first.life == request.life:  # the member keeps the answers to its earlier roll calls
                request.committed_index = first.committed_index
            self.requests[member, digest] = request

    def possible(self) -> list[Roster]:
        """Returns the rosters that may follow the newest one. Consents outlast the withdrawal of a request."""
        return [roster for roster in self.requested.values() if roster.epoch > self.newest.epoch]

    def needed(self) -> list[Roster]:
        """Returns the committees on which the cluster depends, or may soon depend."""
        return [roster for roster in self.rosters if roster.epoch >= self.established_epoch] + self.possible()
