"""Collects the requests that go through the log (commands, and openings of sessions) into blocks, and finds out who gets the
answers.

A *block* is the payload of one log entry. It consists of *groups*. A group is one request, or a part of a long one
(`node.state.blocks`).
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from consensus.core import NEVER, NodeId, Refusal, RefusalCode
from consensus.marks import sometimes
from node.effects import Connection
from node.limits import Limits
from node.machine import check_command
from node.protocol import Code, OpenSession, Outcome, Refused, Submit
from node.requests.block_limit import BlockLimit
from node.requests.formats import LEAD_IN_GROUPS, FormatGate
from node.state import blocks
from node.state.blocks import Group
from node.state.state import OpenedSession, ReplicatedState

BLOCK_BYTES: Final = 512 << 10
"""Maximum bytes of commands in a block, if the state machine does not set its own limit
(`node.machine.LargeMachine.block_bytes`). Only a quick cluster reaches it (`node.requests.block_limit`)."""
MAX_BLOCK_BYTES: Final = 2 << 20
"""The highest limit that a machine can set. Sizes are estimates, and the encoded block must still pass `Seat.check`."""
OPENINGS_A_CLIENT: Final = 64
"""Maximum number of sessions that one client may be opening at the same time. The limit matters while there is no quorum, because
openings then accumulate."""
# Approximate bytes that a group and a command need in addition to the content.
_GROUP_BYTES: Final = 64
_COMMAND_BYTES: Final = 8

CODES: Final = {
    RefusalCode.NOT_LEADER: Code.NOT_LEADER,
    RefusalCode.NO_QUORUM: Code.NO_QUORUM,
    RefusalCode.BUSY: Code.BUSY,
    RefusalCode.NO_SPACE: Code.NO_SPACE,
}
"""Why the core refuses something -> the code that the client gets."""

Reply = tuple[Connection, Any]


@dataclass(slots=True, eq=False)
class _PendingGroup:
    """A group that has not been proposed yet. `connection`: who is told if it is refused; None if the client has disconnected, or
    if this node made the request itself. `size`: approximate bytes, with the extra bytes of slow commands. `request`, `session`,
    `seqs`: fields of the refusal. `nonce`: number of a session opening, else 0. `owner`: who has sent these commands; None if
    the group is anything but unsigned commands."""

    group: blocks.Group
    size: int
    connection: Connection = None
    request: int = 0
    session: int = 0
    seqs: list[int] = field(default_factory=list)
    nonce: int = 0
    owner: str | None = None


@dataclass(slots=True, eq=False)
class _Waiter:
    """The connection that gets the outcomes of a session's commands."""

    connection: Connection
    last_seq: int
    """The highest number that this node has proposed in the session. The client has sent later commands to another node."""
    claimed_by: str | None
    """The client that has sent the commands, while the session is not in this node's state. The state may not have reached the
    entry that opened the session, so its true owner is not known yet."""


class WriteBatcher:
    """Collects requests into blocks, and finds the connection that gets each outcome.

    It does not decide which commands take effect: `node.state.sessions` does that when the log is applied. A request that this
    node has proposed is answered when its entry is applied, whoever leads by then, and whatever the node has refused since. If
    the connection is closed, the outcome is dropped. The client then retries, at any node, and is answered from the table of
    sessions, which remembers results."""

    def __init__(
        self, node: NodeId, state: ReplicatedState, max_command_bytes: int, first_nonce: int, first_command: bytes = b""
    ) -> None:
        """`state` is only read. `max_command_bytes`: longer commands are refused. `first_nonce`: openings of sessions are
        numbered from here on. It must be higher than all numbers that this node used before its last restart.
        `first_command`: see `FormatGate`."""
        self.formats = FormatGate(node, state, first_command)
        self._node = node
        self._state = state
        self._check = state.callee.check
        self._max_command_bytes = max_command_bytes
        sized = state.abilities.block_size
        self.limit = BlockLimit(BLOCK_BYTES if sized is None else min(sized.block_bytes, MAX_BLOCK_BYTES))
        self._nonce = first_nonce
        self.term = 0
        """The current term of the protocol core."""
        self.leader: NodeId | None = None
        self.unproposed: list[_PendingGroup] = []
        """Groups that wait to be proposed."""
        self._bytes = 0  # total size of `unproposed`
        self._waiters: dict[int, _Waiter] = {}  # by session
        self._opening: dict[int, tuple[Connection, int, str, int]] = {}
        """Sessions that are being opened: nonce -> (connection, request, owner, term at the time of the request)."""
        self.refused_commands: dict[str, int] = {}
        """Reason -> how many commands were refused for it instead of being proposed."""

    # ------------------------------------------------------------------------------------------------ requests

    def open(self, connection: Connection, message: OpenSession, owner: str) -> list[Reply]:
        """Request a session for `owner` through the log. Returns refusals to send now, if any."""
        if (connection, message.request, owner, self.term) in self._opening.values():
            # If the owner has its maximum number of sessions, a second one could replace the first, which may be in use by then.
            sometimes("a repeated request for a session is ignored: the first one is not answered yet")
            return []
        if self._openings_of(owner) >= OPENINGS_A_CLIENT:
            self._forget_lost_openings()
        if self._openings_of(owner) >= OPENINGS_A_CLIENT:
            sometimes("an opening is refused: too many of the same client are under way")
            reason = f"{OPENINGS_A_CLIENT} sessions of this client are being opened already; try again later"
            return [(connection, Refused(message.request, 0, [], int(Code.BUSY), reason, None))]
        self._nonce += 1
        self._opening[self._nonce] = (connection, message.request, owner, self.term)
        group = blocks.open_group(self._node, self._nonce, owner)
        self._add(_PendingGroup(group, _GROUP_BYTES, connection, request=message.request, nonce=self._nonce))
        return []

    def _openings_of(self, owner: str) -> int:
        return sum(who == owner for _, _, who, _ in self._opening.values())

    def _forget_lost_openings(self) -> None:
        """Forget openings that can no longer take effect. Terms never decrease along the log. So if an opening was proposed in a
        lower term than that of the last applied entry, it has been applied already, or a later leader has overwritten it."""
        applied = self._state.applied_term
        self._opening = {nonce: opening for nonce, opening in self._opening.items() if opening[3] >= applied}

    def add_group(
        self, group: blocks.Group, size: int, connection: Connection, request: int, session: int, seqs: list[int]
    ) -> None:
        """Add a group of about `size` bytes, to be proposed. If it is refused, `connection` gets a refusal with `request`,
        `session` and `seqs`."""
        self._add(_PendingGroup(group, size, connection, request, session, seqs))

    def expire(self, session: int, last_index: int) -> None:
        """Propose to forget an idle session, which was last used at entry `last_index`. The proposal has no effect if the session
        is used again."""
        group = blocks.expire_group(session, last_index)
        self._add(_PendingGroup(group, _GROUP_BYTES))

    def set_limits(self, limits: Limits) -> None:
        """Propose new limits of the replicated state."""
        self._add(_PendingGroup(blocks.limits_group(limits), _GROUP_BYTES))

    def propose_first_command(self) -> None:
        """In a new cluster, propose a block without waiting for a request, so that the log gets its first command."""
        if self.formats.founding:
            self._add(_PendingGroup(blocks.needs_group(self.formats.needed()), _GROUP_BYTES))

    def submit(self, connection: Connection, message: Submit, owner: str) -> list[Reply]:
        """Accept commands of `owner`. Returns refusals to send now, if any."""
        session, seqs, commands = message.session, message.seqs, message.commands
        problem = self._check_numbers(message) or self._check_owner(session, owner)
        if problem is not None:
            sometimes("a request is refused: its numbers make no sense")
            code, reason = problem
            self._count_refused(code, len(seqs))
            return [(connection, Refused(0, session, seqs, int(code), reason, None))]
        if not seqs:
            return []
        bad = self._bad_commands(commands)
        if self.formats.active:
            good = [place for place in range(len(commands)) if place not in bad]
            newer = {good[place]: found for place, found in self.formats.newer([commands[place] for place in good]).items()}
            problem = self.formats.refusal(session, seqs, newer)
            if problem is not None and problem[0] != Code.BAD_COMMAND:
                self._count_refused(problem[0], len(seqs))  # all of them, so that they keep their order
                return [(connection, Refused(0, session, seqs, int(problem[0]), problem[1], self.leader))]
            if problem is not None:
                bad.update(dict.fromkeys(newer, problem[1]))
        refused: list[Reply] = [
            (connection, Refused(0, session, [seqs[place]], int(Code.BAD_COMMAND), reason, None)) for place, reason in bad.items()
        ]
        if bad:
            sometimes("a command is refused: it is malformed or too long")
            self._count_refused(Code.BAD_COMMAND, len(bad))
            seqs = [seq for place, seq in enumerate(seqs) if place not in bad]
            commands = [command for place, command in enumerate(commands) if place not in bad]
        if seqs:
            for start, stop, size in self._split(commands):
                group = blocks.commands_group(session, message.low, seqs[start:stop], commands[start:stop], owner)
                self._add(_PendingGroup(group, size, connection, session=session, seqs=seqs[start:stop], owner=owner))
        return refused

    def _split(self, commands: list[bytes]) -> list[tuple[int, int, int]]:
        """Divide a request into parts that fit into a block, because applying a long log entry would delay heartbeats. Returns
        (start, stop, size) of each part."""
        count = len(commands)
        size = sum(map(len, commands)) + _COMMAND_BYTES * count
        is_uneven = size > self.limit.bytes and max(map(len, commands)) * count > 2 * size
        if is_uneven or self._state.extra_bytes(commands):
            return self._split_by_size(commands)
        part = count if size <= self.limit.bytes else max(1, self.limit.bytes * count // size)
        return [(start, start + part, size * part // count) for start in range(0, count, part)]

    def _split_by_size(self, commands: list[bytes]) -> list[tuple[int, int, int]]:
        """Like `_split`, if some commands are much longer than the others, or count for more than their length. Parts with equal
        numbers of commands could put all of these into one."""
        parts: list[tuple[int, int, int]] = []
        start = size = 0
        for place, command in enumerate(commands):
            more = len(command) + _COMMAND_BYTES + self._state.extra_bytes([command])
            if size and size + more > self.limit.bytes:
                parts.append((start, place, size))
                start, size = place, 0
            size += more
        parts.append((start, len(commands), size))
        return parts

    def _check_owner(self, session: int, owner: str) -> tuple[Code, str] | None:
        """Return a refusal if the session belongs to another owner, or does not exist although this state contains the entry that
        would have opened it. Both are checked again when the log is applied. This earlier check saves a log entry, and ensures
        that no outcome is sent to the wrong client."""
        known = self._state.sessions.owner_of(session)
        # A session's name contains the index of the entry that has opened it.
        may_exist = known is None and (self._state.witness or session // blocks.PLACES > self._state.applied_index)
        if known == owner or may_exist:
            return None
        sometimes("commands of an unknown session, or of somebody else's, are refused")
        return Code.UNKNOWN_SESSION, f"session {session} was never opened or has expired"

    @staticmethod
    def _check_numbers(message: Submit) -> tuple[Code, str] | None:
        seqs, low = message.seqs, message.low
        if len(seqs) != len(message.commands):
            return Code.BAD_COMMAND, f"{len(seqs)} numbers for {len(message.commands)} commands"
        # The limit ensures that a block never has more than `blocks.PLACES` commands.
        if len(seqs) > blocks.WINDOW:
            return Code.BAD_COMMAND, f"{len(seqs)} commands at once; the limit is {blocks.WINDOW}"
        if seqs and (max(seqs) > low + blocks.WINDOW or min(seqs) < 1):
            reason = f"sequence numbers must lie between 1 and {low + blocks.WINDOW} ({blocks.WINDOW} above the settled ones)"
            return Code.FORGOTTEN, reason
        return None

    def _bad_commands(self, commands: list[bytes]) -> dict[int, str]:
        """Return position -> reason for every command that must be refused."""
        limit, check = self._max_command_bytes, self._check
        bad: dict[int, str] = {}
        for place, command in enumerate(commands):
            if len(command) > limit:
                bad[place] = f"the command has {len(command)} bytes; the limit is {limit} (the setting limits.max_command_bytes)"
            else:
                problem = check_command(check, command)
                if problem is not None:
                    bad[place] = problem
        return bad

    def _add(self, pending: _PendingGroup) -> None:
        self.unproposed.append(pending)
        self._bytes += pending.size

    # ------------------------------------------------------------------------------------------------- proposing

    def can_wait(self) -> bool:
        """Return whether the unproposed groups are few, and all part of a bulk load (`node.machine.HasBulkCommands`). Signed
        requests never count as such."""
        bulk = self._state.abilities.bulk_commands
        if bulk is None or self._bytes > BLOCK_BYTES:
            return False
        return all(pending.group[0] == blocks.COMMANDS and bulk.is_bulk(pending.group[4]) for pending in self.unproposed)

    def blocks(self) -> list[bytes]:
        """Return the unproposed groups as encoded blocks of limited size. A group that alone exceeds the limit gets its own block
        (a long command, or a long signed request, which cannot be split). The caller must propose the blocks, and then call
        `finish_proposal`."""
        has_lead_in = self.formats.active
        most = blocks.MAX_GROUPS - LEAD_IN_GROUPS if has_lead_in else blocks.MAX_GROUPS
        if self._bytes <= self.limit.bytes and len(self.unproposed) <= most:
            return [self._encode([pending.group for pending in self.unproposed], has_lead_in)] if self.unproposed else []
        parts: list[list[blocks.Group]] = [[]]
        size = 0
        for pending in self.unproposed:
            if size and (size + pending.size > self.limit.bytes or len(parts[-1]) >= most):
                parts.append([])
                size = 0
            parts[-1].append(pending.group)
            size += pending.size
        return [self._encode(part, has_lead_in) for part in parts]

    def _encode(self, groups: list[Group], has_lead_in: bool) -> bytes:
        return blocks.encode_block(self.formats.lead_in(groups) + groups if has_lead_in else groups)

    def finish_proposal(self, refusal: Refusal | None) -> list[Reply]:
        """Handle the core's reply after all `blocks` were proposed. `refusal`: why it refused them; None if it accepted them.
        Returns refusals to send."""
        if refusal is not None:
            return self.refuse(CODES[refusal.code], refusal.reason, refusal.leader)
        for pending in self.unproposed:
            if pending.owner is not None and pending.connection is not None:
                self._note_waiter(pending, pending.owner)
        self.limit.proposed += self._bytes
        self.unproposed, self._bytes = [], 0
        return []

    def _note_waiter(self, proposed: _PendingGroup, owner: str) -> None:
        """Remember who waits for the outcome of these commands."""
        known = self._state.sessions.owner_of(proposed.session)
        if known is not None and known != owner:
            return  # the session was opened for another client while the commands waited to be proposed
        last_seq = max(proposed.seqs)
        earlier = self._waiters.get(proposed.session)
        if earlier is not None:
            last_seq = max(last_seq, earlier.last_seq)
        self._waiters[proposed.session] = _Waiter(proposed.connection, last_seq, owner if known is None else None)

    def refuse(self, code: Code, reason: str, leader: NodeId | None = None) -> list[Reply]:
        """Refuse all unproposed groups. Returns the refusals to send."""
        replies: list[Reply] = []
        for pending in self.unproposed:
            self._opening.pop(pending.nonce, None)
            if pending.connection is None:
                continue
            refused = Refused(pending.request, pending.session, pending.seqs, int(code), reason, leader)
            replies.append((pending.connection, refused))
            self._count_refused(code, len(pending.seqs))
            if code == Code.NOT_LEADER:
                sometimes("a request is refused and told who leads")
        self.unproposed, self._bytes = [], 0
        return replies

    def _count_refused(self, code: Code, commands: int) -> None:
        reason = code.name.lower()
        self.refused_commands[reason] = self.refused_commands.get(reason, 0) + commands

    # -------------------------------------------------------------------------------------------------- outcomes

    def reply_to(self, item: Outcome | Refused) -> Connection:
        """Return the connection that waits for `item`, the outcome of commands; None if there is none. Forgets the connection
        when it has learned of all its commands that their session does not exist, or if the session belongs to another client."""
        waiter = self._waiters.get(item.session)
        if waiter is None:
            return None
        if type(item) is Refused and item.code == Code.UNKNOWN_SESSION:
            if max(item.seqs, default=0) >= waiter.last_seq:  # else later entries will be refused, too
                del self._waiters[item.session]
            return waiter.connection
        if waiter.claimed_by is not None:
            if self._state.sessions.owner_of(item.session) != waiter.claimed_by:
                del self._waiters[item.session]  # a snapshot contained the opening of the session, so `opened` was not called
                return None
            waiter.claimed_by = None
        if item.seqs and item.seqs[0] > waiter.last_seq:
            return None  # otherwise every node that has ever led would report all later outcomes, too
        return waiter.connection

    def opened(self, item: OpenedSession) -> list[Reply]:
        """Handle the opening of a session, which any node may have proposed. Returns the reply if a client of this node requested
        it."""
        waiter = self._waiters.get(item.message.session)
        if waiter is not None and waiter.claimed_by != item.owner:
            sometimes("a session is opened whose name somebody else had guessed")
            del self._waiters[item.message.session]
        if item.origin != self._node:
            return []
        connection, request, *_ = self._opening.pop(item.message.request, (None, 0, "", 0))
        if connection is None:
            sometimes("a session is opened and its asker is gone")
            return []
        item.message.request = request
        return [(connection, item.message)]

    def forget(self, connection: Connection) -> None:
        """Forget a closed connection. Its requests are still carried out, but not answered."""
        for session in [name for name, waiter in self._waiters.items() if waiter.connection == connection]:
            del self._waiters[session]
        for nonce in [nonce for nonce, (who, *_) in self._opening.items() if who == connection]:
            del self._opening[nonce]
        for pending in self.unproposed:
            if pending.connection == connection:
                sometimes("a client goes before its request is proposed")
                pending.connection = None

    def forget_all(self) -> None:
        """Forget who waits for answers to proposed requests. Called when this node's state is wrong, because the outcomes may be
        wrong, too."""
        self._waiters.clear()
        self._opening.clear()


class IdleWatch:
    """Finds idle sessions by this node's clock, so that the leader can propose to forget them (`WriteBatcher.expire`). Followers
    do the same, so that a new leader knows how long each session has been idle. Otherwise sessions would never expire while
    leaders change often."""

    def __init__(self, ttl: int) -> None:
        """`ttl`: microseconds after which an unused session is idle."""
        self._ttl = ttl
        self._seen: dict[int, tuple[int, int]] = {}  # session -> (log index of its last use, when this node first saw that index)
        self.due = NEVER
        """From this time on, call `sweep` when the replica's main loop runs for any reason."""
        self.deadline = NEVER
        """At this time, the main loop must run even if there is no other reason, so that `sweep` is called."""

    def sweep(self, last_used: Mapping[int, int], now: int) -> list[tuple[int, int]]:
        """Return (session, log index of its last use) for every idle session. `last_used`: session -> log index of its last
        use."""
        self.due = now + self._ttl // 4
        self.deadline = now + self._ttl // 2
        seen = self._seen
        self._seen = {
            name: seen[name] if name in seen and seen[name][0] == index else (index, now) for name, index in last_used.items()
        }
        return [(name, index) for name, (index, when) in self._seen.items() if now - when >= self._ttl]
