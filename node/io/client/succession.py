"""How a client of a BFT cluster follows the committee from one epoch to the next (`consensus.bft.epochs.lineage`).

The client trusts one roster, and replaces it only by a handover that a quorum of this roster has signed. So it may take handovers
from any node, and never goes back to an earlier committee.

A client that starts without a roster has only the names in its configuration. It gets its first roster as it gets any answer:
from more of these nodes than may lie. It keeps each roster that it adopts, so after a restart, one honest node is enough.
"""

from collections.abc import Callable, Sequence

import trio

from consensus.bft.committee import CommitteeError
from consensus.bft.epochs.lineage import successor
from consensus.bft.roster import Roster, decode_roster
from node.io.client.link import Channel
from node.io.client.types import Event, EventHook, ProtocolViolation, Signing
from node.io.config import committees
from node.io.config.config import EPOCH
from node.protocol import CommitteeRequest, Committees


class Succession:
    """The newest committee that a client knows. `configured`: the members in its configuration. `adopt` is called with each
    roster that the client must use from then on. Raises ConfigError if the folder `Signing.committees` cannot be read."""

    def __init__(
        self, signing: Signing, cluster: str, configured: Sequence[str], adopt: Callable[[Roster], None], events: EventHook
    ) -> None:
        self._signing = signing
        self._cluster = cluster
        self._configured = list(configured)
        self._adopt = adopt
        self._events = events
        stored = None if signing.committees is None else committees.load_newest(signing.committees, cluster)
        known = [roster for roster in (signing.roster, stored) if roster is not None]
        self.roster = max(known, key=lambda roster: roster.epoch, default=None)
        """None until enough nodes have sent the same one."""
        self._claims: dict[str, bytes] = {}
        """Node -> the roster that it has sent last, while this client has none."""
        self._epochs: dict[Channel, int] = {}
        """Open connection -> the newest epoch that its node claims to know."""

    @property
    def is_confirmed(self) -> bool:
        """Whether so many members say that they are in the roster's epoch that one of them is honest."""
        roster = self.roster
        if roster is None:
            return False
        agreeing = {channel.node for channel, epoch in self._epochs.items() if epoch == roster.epoch}
        return len(agreeing.intersection(roster.names)) > roster.lie

    def ask(self, channel: Channel) -> None:
        """Ask a node which committees have followed the known one. It then also reports each later change."""
        if self._signing.verify is None:
            return
        if self.roster is None:
            channel.put(CommitteeRequest(0, 0, self._configured))
        else:
            channel.put(CommitteeRequest(0, self.roster.epoch, []))

    def on_down(self, channel: Channel) -> None:
        """Forget a connection that was lost."""
        self._epochs.pop(channel, None)

    def on_committees(self, channel: Channel, message: Committees) -> None:
        """Handle what a node says about the committees. Raises ProtocolViolation if a handover is invalid."""
        before, claimed = self.roster, self._epochs.get(channel, 0)
        self._epochs[channel] = message.epoch
        if self.roster is None and message.roster:
            self._count_claim(channel.node, message.roster)
        try:
            for epoch, handover in enumerate(message.handovers, message.first_epoch):
                self._follow(epoch, handover)
        finally:
            # A client that is new to an unchanged cluster keeps the members and the tolerance of its configuration.
            if self.roster is not None and self.roster is not before and self.roster.epoch > EPOCH:
                self._adopt(self.roster)
        # Ask only if something has changed. Otherwise a node that claims a later epoch would be asked without end.
        if self.roster is not before:
            self._ask_those_ahead(list(self._epochs))
        elif message.epoch > claimed and not message.roster:
            self._ask_those_ahead([channel])

    def _ask_those_ahead(self, channels: Sequence[Channel]) -> None:
        for channel in channels:
            if self.roster is None or self._epochs.get(channel, 0) > self.roster.epoch:
                self.ask(channel)

    def _count_claim(self, node: str, encoded: bytes) -> None:
        self._claims[node] = encoded
        if list(self._claims.values()).count(encoded) <= self._signing.lie:
            return
        try:
            self.roster = decode_roster(encoded)
        except CommitteeError as error:
            raise ProtocolViolation(f"a roster that cannot be read: {error}") from None
        self._keep(self.roster, b"")

    def _follow(self, epoch: int, handover: bytes) -> None:
        """Use the handover that ends `epoch`, if that is the epoch of the known roster."""
        verify = self._signing.verify
        if verify is None or self.roster is None or epoch != self.roster.epoch:
            return
        try:
            self.roster = successor(self._cluster, self.roster, handover, verify)
        except ValueError as error:
            raise ProtocolViolation(f"an invalid handover: {error}") from None
        self._keep(self.roster, handover)

    def _keep(self, roster: Roster, handover: bytes) -> None:
        folder = self._signing.committees
        if folder is None:
            return
        try:
            committees.save(folder, self._cluster, roster, handover)
        except OSError as error:
            # The client works nevertheless. After a restart, it has to trust its earlier committee again.
            self._events(Event(trio.current_time(), "committee_unsaved", None, f"{folder}: {error.strerror or error}"))
