"""Accepts signed requests at a node of a BFT cluster, and sends their outcomes to clients.

A client believes an outcome if enough nodes report the same one (one more than may be Byzantine). So every node sends the outcome
of every request to the connections that are subscribed to the request's key (the public key of the client that signed it),
whichever node accepted the request. A connection is subscribed by `Introduce`, or by its first request with the key.

If a client repeats a request whose commands have all been applied, the node answers from the replicated state, without the log.
This is necessary, because the log accepts the same bytes only once: a client that missed the first answer would never get
another."""

from typing import Final

from consensus.marks import sometimes
from node.effects import Connection
from node.protocol import Code, Introduce, Refused, SignedOpen, SignedSubmit
from node.requests.writes import Reply, WriteBatcher
from node.state import blocks
from node.state.signed_requests import FORGED, KEY_BYTES, RequestCheck
from node.state.state import ReplicatedState, SignedOutcome

CONNECTIONS_A_KEY: Final = 4
"""Maximum number of connections that receive the outcomes of one key. A further one replaces the oldest."""
KEYS_A_CONNECTION: Final = 1024
"""Maximum number of keys for which a connection receives outcomes. A further one replaces the oldest."""
_OVERHEAD_BYTES: Final = 128
"""Approximate bytes of a request without its commands."""
_COMMAND_BYTES: Final = 8
"""Approximate bytes that each command needs in addition to its content."""


class SignedWrites:
    """Checks signed requests and passes them to the `WriteBatcher`, which proposes them. Records which connections are subscribed
    to the outcomes of which key."""

    def __init__(self, check: RequestCheck | None, writes: WriteBatcher, state: ReplicatedState) -> None:
        """`check`: None in clusters without signed requests (Raft). `state` is only read."""
        self.required = check is not None
        """Whether requests must be signed. If not, signed requests are refused."""
        self._check = check
        self._writes = writes
        self._state = state
        self._listening: dict[bytes, dict[Connection, None]] = {}  # key -> connections, oldest first
        self._keys: dict[Connection, dict[bytes, None]] = {}  # connection -> keys, oldest first
        self.forgers: list[tuple[Connection, str]] = []
        """(connection, reason): connections that sent a bad signature and must be dropped."""

    # ------------------------------------------------------------------------------------------------ requests

    def introduce(self, connection: Connection, message: Introduce) -> None:
        """Subscribe a connection to the outcomes of a key. A malformed key is ignored."""
        if self.required and len(message.key) == KEY_BYTES:
            self._subscribe(connection, message.key)

    def submit(self, connection: Connection, message: SignedSubmit) -> list[Reply]:
        """Accept commands that have one common signature. Returns replies to send now. If one of the commands is invalid, all are
        refused."""
        session, seqs, commands, key = message.session, message.seqs, message.commands, message.key
        group = blocks.signed_commands_group(session, message.low, seqs, commands, key, message.signature)
        problem = self._problem(connection, group)
        if problem is not None:
            return [(connection, Refused(0, session, seqs, int(Code.BAD_COMMAND), problem, None))]
        self._subscribe(connection, key)
        known, complete = self._state.sessions.recall(session, seqs, key, self._state.applied_index)
        if known:
            sometimes("a bundle that comes again is answered from the state")
        if not complete:
            formats = self._writes.formats
            refusal = formats.refusal(session, seqs, formats.newer(commands)) if formats.active else None
            if refusal is not None:
                return [(connection, Refused(0, session, seqs, int(refusal[0]), refusal[1], None))]
            size = sum(map(len, commands)) + _COMMAND_BYTES * len(commands) + _OVERHEAD_BYTES
            size += self._state.extra_bytes(commands)
            self._writes.add_group(group, size, connection, 0, session, seqs)
        return [(connection, item) for item in known]

    def open(self, connection: Connection, message: SignedOpen) -> list[Reply]:
        """Accept a request to open a session. Returns replies to send now."""
        key, nonce = message.key, message.nonce
        group = blocks.signed_open_group(key, nonce, message.signature)
        problem = self._problem(connection, group)
        if problem is not None:
            return [(connection, Refused(nonce, 0, [], int(Code.BAD_COMMAND), problem, None))]
        self._subscribe(connection, key)
        known = self._state.sessions.recall_opening(key, nonce)
        if known is not None:
            sometimes("an opening that comes again is answered from the state alone")
            return [(connection, known)]
        self._writes.add_group(group, _OVERHEAD_BYTES, connection, nonce, 0, [])
        return []

    def _problem(self, connection: Connection, group: blocks.Group) -> str | None:
        """Return why a request must be refused, or None. Notes the connection in `forgers` if the signature is invalid."""
        problem = self._check.check_group(group) if self._check is not None else "this cluster does not accept signed requests"
        if problem is not None:
            sometimes("a signed request is refused by the node that it is sent to")
        if problem == FORGED:
            self.forgers.append((connection, "sent a request whose signature does not verify"))
        return problem

    # -------------------------------------------------------------------------------------------------- replies

    def replies(self, item: SignedOutcome) -> list[Reply]:
        """Return the outcome of a signed request for each connection that is subscribed to its key."""
        return [(connection, item.message) for connection in self._listening.get(item.key, ())]

    def _subscribe(self, connection: Connection, key: bytes) -> None:
        keys = self._keys.setdefault(connection, {})
        if key in keys:
            return
        if len(keys) >= KEYS_A_CONNECTION:
            sometimes("a connection introduces itself under more keys than are kept")
            self._unsubscribe(connection, next(iter(keys)))
        listening = self._listening.setdefault(key, {})
        if len(listening) >= CONNECTIONS_A_KEY:
            sometimes("more connections want to hear of a key than are kept")
            self._unsubscribe(next(iter(listening)), key)
        keys[key] = None
        listening[connection] = None

    def _unsubscribe(self, connection: Connection, key: bytes) -> None:
        del self._keys[connection][key]
        listening = self._listening[key]
        del listening[connection]
        if not listening:
            del self._listening[key]

    def forget(self, connection: Connection) -> None:
        """Forget a closed connection. Its requests are still carried out."""
        for key in [*self._keys.get(connection, ())]:
            self._unsubscribe(connection, key)
        self._keys.pop(connection, None)

    def forget_all(self) -> None:
        """Remove all subscriptions. Called when this node's state is wrong, because its answers may be wrong, too."""
        self._keys.clear()
        self._listening.clear()
