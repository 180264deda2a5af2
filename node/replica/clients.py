"""The client side of a replica: accepts or refuses clients' requests, and sends the replies to the right connections."""

import re
from collections.abc import Sequence
from typing import Any, Final

from consensus.core import CoreView, NodeId
from consensus.marks import sometimes
from node.effects import Connection, Effects
from node.protocol import (
    Code,
    Introduce,
    Leader,
    OpenSession,
    Outcome,
    Query,
    QueryRefused,
    Refused,
    SignedOpen,
    SignedSubmit,
    Submit,
    UnreachableMembers,
)
from node.replica.repair import Repair
from node.requests.queries import QueryScheduler
from node.requests.signed import SignedWrites
from node.requests.writes import WriteBatcher
from node.state.state import Applied, DigestDue, LimitsSet, OpenedSession, SignedOutcome

MAX_MISSED: Final = 64
"""Maximum number of names that are read from a client's `UnreachableMembers` message, which names unreachable members."""
_VOTES: Final = re.compile(r"^(\S+ [a-z]+)\*\d")
"""A member's name, stage and number of votes, in the text form of `consensus.raft.membership`."""
_OUTCOMES: Final = (Outcome, Refused)
"""The possible outcomes of commands."""


class Clients:
    """Passes each request to the part that handles it: `writes` (or `signed`, for signed requests) or `queries`. Refuses all
    requests while this node is shutting down, or while it is in quarantine (its state differs from the majority's). A witness
    refuses all queries."""

    def __init__(
        self, node: NodeId, writes: WriteBatcher, signed: SignedWrites, queries: QueryScheduler, repair: Repair, witness: bool
    ) -> None:
        """`repair` tells whether this replica is in quarantine. `witness`: whether this node is a witness, which answers no
        queries."""
        self.stopping = False
        """Whether this node is shutting down."""
        self.missed: dict[NodeId, int] = {}
        """Member -> when a client last reported that it cannot reach this member."""
        self.dropped: dict[Connection, None] = {}
        """Connections that sent invalid data and are not closed yet. Their further messages are ignored."""
        self._node = node
        self._writes = writes
        self._signed_writes = signed
        self._queries = queries
        self._repair = repair
        self._witness = witness
        self._connected: dict[Connection, None] = {}
        self._leader = Leader(None, 0)
        self._members: tuple[NodeId, ...] = ()

    # ------------------------------------------------------------------------------------------- connections

    def connected(self, connection: Connection, effects: Effects) -> None:
        """Register a connection. Its client is told who leads, now and after every change."""
        self._connected[connection] = None
        effects.clients.append((connection, self._leader))

    def gone(self, connection: Connection, effects: Effects) -> None:
        """Forget a closed connection. Its queries are dropped. Its commands are still carried out, but not answered."""
        self._connected.pop(connection, None)
        self.dropped.pop(connection, None)
        effects.clients = [reply for reply in effects.clients if reply[0] != connection]
        self._writes.forget(connection)
        self._signed_writes.forget(connection)
        self._queries.forget(lambda who: who == connection)

    def set_leader(self, view: CoreView, effects: Effects) -> None:
        """Remember the leader and the members, and tell every connected client."""
        self._members = view.members
        # Clients need the names and addresses of the members. The number of votes is of no use to them.
        texts = [_VOTES.sub(r"\1", member) if "*" in member else member for member in view.membership]
        self._leader = message = Leader(None if view.stands_aside else view.leader, view.term, texts)
        effects.clients += [(connection, message) for connection in self._connected]

    @property
    def other_leader(self) -> NodeId | None:
        """The leader if it is known and another node, else None."""
        leader = self._leader.leader
        return leader if leader != self._node else None

    # ---------------------------------------------------------------------------------------------- requests

    def receive(self, connection: Connection, message: Any, now: int, owner: str, effects: Effects) -> None:
        """Handle a request. `owner`: the client's `role/name` from its certificate."""
        kind = type(message)
        if self.dropped and connection in self.dropped:
            return
        if kind is Submit or kind is SignedSubmit:
            refusal = self._refusal((kind is SignedSubmit) is self._signed_writes.required)
            if refusal is not None:
                refused = Refused(0, message.session, message.seqs, *refusal)
                effects.clients.append((connection, refused))
            elif kind is Submit:
                effects.clients += self._writes.submit(connection, message, owner)
            else:
                effects.clients += self._signed_writes.submit(connection, message)
                self._drop_forgers(effects)
        elif kind is Query:
            refusal = self._refusal() or (self._no_state() if self._witness else None)
            if refusal is not None:
                effects.clients.append((connection, QueryRefused(message.request, *refusal)))
                return
            reply = self._queries.add(connection, message, now, owner)
            if reply is not None:
                effects.clients.append(reply)
        elif kind is OpenSession or kind is SignedOpen:
            refusal = self._refusal((kind is SignedOpen) is self._signed_writes.required)
            if refusal is not None:
                request = message.request if kind is OpenSession else message.nonce
                effects.clients.append((connection, Refused(request, 0, [], *refusal)))
            elif kind is OpenSession:
                effects.clients += self._writes.open(connection, message, owner)
            else:
                effects.clients += self._signed_writes.open(connection, message)
                self._drop_forgers(effects)
        elif kind is UnreachableMembers:
            # Ignore invented names. A client could fill the memory with them, or displace the reports of other clients.
            self.missed |= {member: now for member in message.members[:MAX_MISSED] if member in self._members}
        elif kind is Introduce and not self._repair.reason:
            self._signed_writes.introduce(connection, message)

    def _refusal(self, signed_as_required: bool = True) -> tuple[int, str, NodeId | None] | None:
        """Return (code, reason, leader) if a request must be refused, else None. `signed_as_required`: False for a signed request
        in a cluster without signed requests, and for an unsigned one where all must be signed."""
        if not signed_as_required:
            sometimes("a request is refused: it must be signed and is not, or the other way round")
            wanted = "signed requests only" if self._signed_writes.required else "no signed requests"
            return int(Code.BAD_COMMAND), f"this cluster takes {wanted}", self.other_leader
        if self.stopping:
            sometimes("a request is refused: this node is shutting down")
            return int(Code.STOPPING), f"{self._node} is shutting down", self.other_leader
        if self._repair.reason:
            sometimes("a request is refused: this replica is quarantined")
            return int(Code.QUARANTINED), self._repair.reason, self.other_leader
        return None

    def _no_state(self) -> tuple[int, str, NodeId | None]:
        """Return (code, reason, leader) for a query that this node refuses because it is a witness."""
        return int(Code.WITNESS), f"{self._node} is a witness and answers no queries; ask another node", self.other_leader

    def _drop_forgers(self, effects: Effects) -> None:
        """Close connections that sent a bad signature, and ignore their further messages. Otherwise a client could keep this node
        busy, because checking a signature costs more than sending a bad one."""
        for connection, reason in self._signed_writes.forgers:
            self.dropped[connection] = None
            effects.dropped = [*effects.dropped, (connection, reason)]
        self._signed_writes.forgers.clear()

    # ----------------------------------------------------------------------------------------------- replies

    def tell(self, applied: Sequence[Applied], effects: Effects) -> list[DigestDue | LimitsSet]:
        """Send the outcomes of an applied entry to the clients that wait for them. Returns the items that are not for clients."""
        replies, writes = effects.clients, self._writes
        others: list[DigestDue | LimitsSet] = []
        for item in applied:
            if isinstance(item, _OUTCOMES):
                connection = writes.reply_to(item)
                if connection is not None:
                    replies.append((connection, item))
            elif isinstance(item, SignedOutcome):
                replies += self._signed_writes.replies(item)
            elif isinstance(item, OpenedSession):
                replies += writes.opened(item)
            else:
                others.append(item)
        return others

    def refuse_waiting(self, code: Code, reason: str, effects: Effects) -> None:
        """Refuse all waiting queries, and all write requests that have not been proposed yet."""
        effects.clients += self._writes.refuse(code, reason, self.other_leader)
        effects.clients += self._queries.refuse_all(code, reason)

    def forget_age(self) -> None:
        """Note that it is not known how old this node's state is. Called after the state has been replaced: it may be older than
        the one that was last confirmed."""
        self._queries.fresh_at = None

    def forget_outcomes(self) -> None:
        """Drop the record of who waits for the outcomes of requests that are already proposed. Called when this node's state is
        wrong, because the outcomes may be wrong, too."""
        self._writes.forget_all()
        self._signed_writes.forget_all()
