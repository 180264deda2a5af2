"""Answers the requests about the committee of a BFT cluster: an operator's request to change it, and clients' questions about
the committees that have followed the one they know (`consensus.bft.epochs.lineage`)."""

from collections.abc import Mapping
from typing import Final

from consensus.core import ChangesCommittee, NodeId, Out
from node.effects import Connection, Effects
from node.protocol import ChangeCommittee, Code, CommitteeRequest, Committees, MembersAnswer
lazy from consensus.bft.epochs.lineage import Lineage
lazy from consensus.bft.roster import decode_roster

NOT_THE_OPERATOR: Final = "only the operator may change the members; `operator` in the node's configuration names the certificate"
MAX_HANDOVERS: Final = 8
"""An answer has at most this many handovers, because each may have 128 KiB. The client then asks for the next ones."""
LONGEST_REQUEST_S: Final = 7 * 86_400
"""A request for a change holds for at most this long."""


class CommitteeDesk:
    """`core` is None if the protocol has no committee that can change. `operator`: the client that may ask for a change."""

    def __init__(self, core: ChangesCommittee | None, operator: str) -> None:
        self._core = core
        self._lineage: Lineage | None = None if core is None else core.lineage
        self._operator = operator
        self._listeners: dict[Connection, None] = {}
        """The connections that have asked, and are told of each change."""

    def change(self, message: ChangeCommittee, owner: str, now: int, out: Out) -> MembersAnswer:
        """Pass the request of the client `owner` to the core, and return the answer."""
        if owner != self._operator:
            return MembersAnswer(message.request, Code.BAD_COMMAND, NOT_THE_OPERATOR, None)
        if self._core is None:
            return MembersAnswer(message.request, Code.BAD_COMMAND, "only the protocol bft can change its committee", None)
        until = now + min(message.seconds, LONGEST_REQUEST_S) * 1_000_000
        try:
            self._core.change_committee(decode_roster(message.roster) if message.roster else None, until, now, out)
        except ValueError as error:
            return MembersAnswer(message.request, Code.BAD_COMMAND, str(error), None)
        return MembersAnswer(message.request, 0, "", None)

    def answer(self, connection: Connection, message: CommitteeRequest, effects: Effects) -> None:
        """Answer a client's question. A committee that cannot change has nothing to say."""
        lineage = self._lineage
        if lineage is None:
            return
        self._listeners[connection] = None
        first_epoch, encoded = message.epoch, b""
        if first_epoch == 0:
            named = set(message.members)
            fitting = [roster for roster in lineage.rosters if named.issubset(roster.names)]
            if fitting:
                first_epoch, encoded = fitting[-1].epoch, fitting[-1].encode()
        handovers = lineage.handovers_from(first_epoch)[:MAX_HANDOVERS]
        effects.clients.append((connection, Committees(message.request, lineage.epoch, first_epoch, encoded, handovers)))

    def announce(self, effects: Effects) -> None:
        """Send the newest handover to the clients that have asked before."""
        lineage = self._lineage
        if lineage is not None:
            news = Committees(0, lineage.epoch, lineage.epoch - 1, b"", lineage.handovers[-1:])
            effects.clients += [(connection, news) for connection in self._listeners]

    def forget(self, connection: Connection) -> None:
        """Forget a closed connection."""
        self._listeners.pop(connection, None)

    def domains(self, configured: Mapping[NodeId, str]) -> Mapping[NodeId, str]:
        """Return the power domains of the members. The configuration may name other nodes than the newest committee has."""
        if self._lineage is None:
            return configured
        found = {member.name: member.domain or configured.get(member.name, "") for member in self._lineage.newest.members}
        return found if all(found.values()) else {}
