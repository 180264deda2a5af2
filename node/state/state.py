"""The replicated state: the state machine, the table of client sessions, and the chain value. It depends on the log only.

The *chain value* is a hash over the whole log: that of entry i is the hash of (chain value of entry i-1 + encoded entry i), and
that of index 0 is 32 zero bytes. The entry's kind determines the hash function (`consensus.hashing`). Two nodes with the same
chain value at the same index have the same log up to there."""

import reprlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from hashlib import sha256
from typing import Final

import msgpack

from consensus.core import EntryKind, entry_kind, entry_payload, entry_position
from consensus.hashing import has_commands, hash_of
from consensus.marks import sometimes
from node.chunks import joined
from node.formats import check_version, newer
from node.limits import DEFAULT, Limits
from node.machine import ApplyFailed, Machine, MachineAbilities, NewerCommand
from node.protocol import Outcome, Refused, SessionOpened
from node.state import blocks
from node.state.checked_machine import CheckedMachine, is_built_in
from node.state.sessions import Sessions

GENESIS: Final = bytes(32)
"""The chain value of index 0."""

VERSION: Final = 2
"""Version of the snapshot format. Version 1 had neither limits nor owners of sessions."""
CHUNK_BYTES: Final = 1 << 20
"""Maximum bytes of a snapshot chunk."""

_GROWTH: Final = 32
"""After this many portions of a digest, the next ones are larger by `digest_parts`. So the digest of millions of keys is complete
before the next one is due, too."""

# Constants, because it takes long to look up an enum member for every entry.
_DIGEST: Final = EntryKind.DIGEST
_CHECKPOINT: Final = EntryKind.CHECKPOINT


class OpenedSession:
    """A session was opened, as requested by the node `origin`. It belongs to the client `owner`. `message.request` is the number
    of the request at that node."""

    __slots__ = ("message", "origin", "owner")

    def __init__(self, origin: str, message: SessionOpened, owner: str) -> None:
        self.origin = origin
        self.message = message
        self.owner = owner


class SignedOutcome:
    """The outcome of a request that was signed with `key`."""

    __slots__ = ("key", "message")

    def __init__(self, key: bytes, message: Outcome | Refused | SessionOpened) -> None:
        self.key = key
        self.message = message


class LimitsSet:
    """A log entry has changed the limits of the replicated state."""

    __slots__ = ("limits",)

    def __init__(self, limits: Limits) -> None:
        self.limits = limits


class StateCopy:
    """A replicated state as it was after entry `index`, for a snapshot. `work`, `chunks`: see `ReplicatedState.work` and
    `ReplicatedState.freeze`."""

    __slots__ = ("chain", "chunks", "index", "term", "work")

    def __init__(self, state: ReplicatedState) -> None:
        self.index = state.applied_index
        self.term = state.applied_term
        self.chain = state.chain
        self.work = state.work
        self.chunks = state.freeze()


class PreparedSnapshot:
    """A snapshot that has been decoded and checked, so that it can replace the state quickly (`ReplicatedState.prepare`)."""

    def __init__(self, problem: str = "", *, unreadable: bool = False) -> None:
        self.problem = problem
        """Why it cannot be restored. Empty if it can."""
        self.unreadable = unreadable
        """Whether the problem lies with this node's disk, and not with the snapshot that the peer sent."""
        self.position = (0, 0, GENESIS)
        """Index, term and chain value."""
        self.limits = DEFAULT
        self.sessions: Sessions | None = None
        """None on a witness."""
        self.restore_machine: Callable[[], None] | None = None


class DigestDue:
    """At entry `index`, all replicas compare their states. `digest`: the hash of this replica's state. `snapshot`: a copy of that
    state if the entry is a checkpoint, at which all replicas take a snapshot. `parts`: how many parts of the state had changed
    and were hashed, if the machine counts them."""

    __slots__ = ("chain", "digest", "index", "parts", "snapshot")

    def __init__(self, index: int, digest: bytes, chain: bytes, snapshot: StateCopy | None, parts: int = 0) -> None:
        self.index = index
        self.digest = digest
        self.chain = chain
        self.snapshot = snapshot
        self.parts = parts


class _PartialDigest:
    """A digest that is not complete, because the state machine still has parts to hash. `advance`: the function that hashes them
    (`node.machine.HasGradualDigest`). `rest`: the hashes of the sessions and limits. The other fields are as in `DigestDue`."""

    __slots__ = ("advance", "chain", "index", "parts", "portions", "rest", "snapshot")

    def __init__(
        self, index: int, chain: bytes, snapshot: StateCopy | None, rest: bytes, parts: int,
        advance: Callable[[int], bytes | None],
    ) -> None:  # fmt: skip
        self.index = index
        self.chain = chain
        self.snapshot = snapshot
        self.rest = rest
        self.parts = parts
        self.advance = advance
        self.portions = 0
        """How often `advance` was called."""


type Applied = Outcome | Refused | OpenedSession | SignedOutcome | DigestDue | LimitsSet
"""What may result from applying an entry."""


def extend_chain(chain: bytes, entry: bytes) -> bytes:
    """Return the chain value after an encoded entry."""
    return hash_of(entry_kind(entry), chain, entry)


class ReplicatedState:
    """The state that all replicas have in common after the same log entry.

    On a *witness*, a member that stores the log but does not execute commands, the state stays empty. Only its position in the
    log (`applied_index`, `applied_term` and `chain`) follows the entries and snapshots."""

    def __init__(self, machine: Machine, limits: Limits = DEFAULT, witness: bool = False) -> None:
        """`limits`: the limits at the beginning of the log. They must be the same on every node."""
        self.witness = witness
        """Whether this node is a witness."""
        self.machine = machine
        self.checked = None if is_built_in(machine) else CheckedMachine(machine)
        """A wrapper that checks what a user's machine returns. None for a built-in machine."""
        self.callee: Machine = machine if self.checked is None else self.checked
        """The object whose methods the node calls: `checked` if there is one, otherwise `machine`."""
        self.abilities = MachineAbilities(self.callee)
        self.limits = self._first_limits = limits
        self.sessions = Sessions(limits)
        self._limit_machine()
        self.applied_index = 0
        self.applied_term = 0
        self.chain = GENESIS
        self.commands_applied = 0
        self.work = 0
        """Like `commands_applied`, but a costly command counts for several (`node.machine.HasCostlyCommands`)."""
        self.bulk_work = 0
        """The part of `work` that was for bulk loads (`node.machine.HasBulkCommands`)."""
        self.extra_bytes_applied = 0
        """The sum of `extra_bytes` for all commands that were applied."""
        self.erasing_index = 0
        """The last entry with a command that erases (`node.machine.HasErasingCommands`), of those that this process has applied.
        It is no part of the replicated state."""
        self.digest_parts = 1 << 30
        """How many changed parts of the state machine `apply` and `continue_digest` hash for a digest, at first (`_GROWTH`)."""
        self._unfinished: _PartialDigest | None = None
        self.digest_unfinished = False
        """Whether `continue_digest` has more to do. It is no property, because the main loop asks several times in each turn."""

    def apply(self, entry: bytes, compare: bool = True) -> list[Applied]:
        """Apply the next encoded log entry. Returns the outcomes of its commands in order. At a DIGEST or CHECKPOINT entry, the
        state is hashed, unless `compare` is False. If much is to be hashed, `continue_digest` returns the hash later. Raises
        ValueError if `entry` is not the next one, or ApplyFailed if the state machine raises an exception."""
        index, term, kind = entry_position(entry)
        if index != self.applied_index + 1:
            raise ValueError(f"entry {index} cannot follow entry {self.applied_index}")
        self.chain = chain = extend_chain(self.chain, entry)
        self.applied_index, self.applied_term = index, term
        if self.witness:
            return []
        if has_commands(kind):
            return self._apply_block(index, chain, entry_payload(entry))
        if not compare or (kind != _DIGEST and kind != _CHECKPOINT):
            return []
        return self._begin_digest(index, chain, StateCopy(self) if kind == _CHECKPOINT else None)

    def _begin_digest(self, index: int, chain: bytes, snapshot: StateCopy | None) -> list[Applied]:
        """Begin to compute the digest of the state at entry `index`. Returns it if little is to be hashed. If the digest of an
        earlier entry is unfinished, completes it and returns it, too."""
        gradual = self.abilities.gradual_digest
        if gradual is None:
            return [DigestDue(index, self.digest(), chain, snapshot)]
        done: list[Applied] = []
        while self._unfinished is not None:
            sometimes("a digest mark is applied while the digest of an earlier one is unfinished")
            done += self.continue_digest()
        self._unfinished = _PartialDigest(index, chain, snapshot, self._digest_of_rest(), *gradual.begin_digest())
        self.digest_unfinished = True
        return done + self.continue_digest()

    def waits_for_digest(self, entry: bytes) -> bool:
        """Whether `entry` should not be applied yet, because it would complete the unfinished digest of a large state at once."""
        if self._unfinished is None or self.abilities.lazy_snapshots is None:
            return False
        return entry_kind(entry) in (_DIGEST, _CHECKPOINT)

    def continue_digest(self, haste: int = 1) -> list[Applied]:
        """Hash more of the state as it was at the last DIGEST or CHECKPOINT entry, at least `haste` times `digest_parts`. Returns
        the digest if it is complete now."""
        due = self._unfinished
        assert due is not None
        size = 1 + due.portions // _GROWTH
        if self.abilities.lazy_snapshots is not None:
            size = min(size, 2)  # the next digest entry waits for this digest, so there is no hurry
        found = due.advance(self.digest_parts * max(haste, size))
        due.portions += 1
        if found is None:
            return []
        self._unfinished = None
        self.digest_unfinished = False
        return [DigestDue(due.index, sha256(found + due.rest).digest(), due.chain, due.snapshot, due.parts)]

    def _apply_block(self, index: int, chain: bytes, payload: bytes) -> list[Applied]:
        applied: list[Applied] = []
        place = 0
        groups = blocks.decode_block(payload)
        if len(groups) > 1:
            sometimes("an entry holds what several clients asked for")
        erasing = self.abilities.erasing_commands
        # A command that a client has repeated counts, too: it has no effect, but has brought the data into the log again.
        if erasing is not None and any(erasing.erases(group[4]) for group in groups if group[0] in blocks.WITH_COMMANDS):
            self.erasing_index = index
        for group in groups:
            kind = group[0]
            if kind == blocks.COMMANDS:
                owner = group[5] if len(group) > 5 else ""
                applied += self.sessions.apply(group, index, place, chain, self._apply_commands, owner)
                place += len(group[3])
            elif kind == blocks.OPEN:
                owner = group[3] if len(group) > 3 else ""
                applied.append(OpenedSession(group[1], self.sessions.open(index, place, chain, group[2], owner), owner))
                place += 1
            elif kind == blocks.EXPIRE:
                self.sessions.expire(group[1], group[2])
            elif kind == blocks.SIGNED_COMMANDS:
                key = group[5]
                for item in self.sessions.apply(group, index, place, chain, self._apply_commands, key):
                    applied.append(SignedOutcome(key, item))
                place += len(group[3])
            elif kind == blocks.SIGNED_OPEN:
                applied.append(SignedOutcome(group[1], self.sessions.open_signed(index, place, chain, group[1], group[2])))
                place += 1
            elif kind == blocks.FIRST:
                formats = self.abilities.formats
                if formats is not None and formats.begins_with(group[1]):
                    self._apply_commands([group[1]])
                    self.commands_applied -= 1  # no client has sent it
            elif kind == blocks.LIMITS and group[1] == blocks.NEEDS:
                self._require_format(group[2])
            elif kind == blocks.LIMITS:
                limits = Limits.read(group[1:])
                if limits.revision > self.limits.revision:
                    self.limits = limits
                    self.sessions.limit(limits)
                    self._limit_machine()
                    applied.append(LimitsSet(limits))
        return applied

    def _require_format(self, needed: int) -> None:
        formats = self.abilities.formats
        if formats is not None and needed > formats.newest_format:
            raise NewerCommand(newer(f"a command in entry {self.applied_index}", needed, formats.newest_format))

    def _limit_machine(self) -> None:
        if self.abilities.size_limit is not None:
            self.abilities.size_limit.limit(self.limits.state)

    def _apply_commands(self, commands: Sequence[bytes]) -> list[bytes]:
        self.commands_applied += len(commands)
        costly, bulk = self.abilities.costly_commands, self.abilities.bulk_commands
        work = len(commands) if costly is None else costly.cost(commands)
        self.work += work
        if bulk is not None and bulk.is_bulk(commands):
            self.bulk_work += work
        self.extra_bytes_applied += self.extra_bytes(commands)
        try:
            return self.callee.apply(commands)
        except Exception as error:
            what = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
            raise ApplyFailed(f"entry {self.applied_index} could not be applied ({what})") from error

    def extra_bytes(self, commands: Sequence[bytes]) -> int:
        """Return for how many bytes commands count in addition to their length (`node.machine.HasSlowCommands`)."""
        machine = self.abilities.slow_commands
        return 0 if machine is None else machine.extra_bytes(commands)

    def query(self, query: bytes) -> bytes:
        """Answer a query from the current state. Raises QueryError."""
        return self.callee.query(query)

    def cheaper(self, query: bytes) -> bytes | None:
        """Return a query that costs almost nothing and whose answer is an acceptable substitute, or None
        (`node.machine.HasCheaperQueries`)."""
        machine = self.abilities.cheaper_queries
        return None if machine is None else machine.cheaper(query)

    def queries_a_turn(self) -> int | None:
        """Return how many queries fit into a turn, or None if the machine sets no limit (`node.machine.HasCostlyQueries`)."""
        machine = self.abilities.costly_queries
        return None if machine is None else machine.queries_a_turn()

    def query_together(self, queries: Iterator[bytes]) -> list[bytes]:
        """Return the answers to the first few of some queries, or to none (`node.machine.SharesQueries`)."""
        machine = self.abilities.shared_queries
        return [] if machine is None else machine.query_together(queries)

    def digest(self) -> bytes:
        """Return a 32-byte hash of the state machine, the sessions and the limits."""
        return sha256(self.callee.digest() + self._digest_of_rest()).digest()

    def _digest_of_rest(self) -> bytes:
        """Return the hashes of the sessions and limits."""
        return self.sessions.digest() + sha256(repr(self.limits.fields()).encode()).digest()

    def snapshot(self) -> list[bytes]:
        """Return the state as chunks of at most 1 MiB."""
        return list(self.freeze()())

    def begin_new_log(self) -> None:
        """Make this the state before entry 1 of another log. Sessions end, because they are named after positions in the log."""
        self.applied_index, self.applied_term, self.chain = 0, 0, GENESIS
        self.sessions = Sessions(self.limits)

    def freeze(self) -> Callable[[], Sequence[bytes]]:
        """Return a function that returns the chunks of a snapshot of the state as it is now. The function may be called only
        once, but at any later time and in any thread."""
        position = [self.applied_index, self.applied_term, self.chain]
        limits = self.limits.fields()
        table_of = self.sessions.freeze()
        machine: Callable[[], Sequence[bytes]]
        if self.abilities.lazy_snapshots is not None:
            machine = self.abilities.lazy_snapshots.freeze_lazily()
        elif self.abilities.freezing is not None:
            machine = self.abilities.freezing.freeze()
        else:
            chunks = self.callee.snapshot()
            machine = chunks.copy

        def write() -> Sequence[bytes]:
            table = table_of()
            pieces = [table[start : start + CHUNK_BYTES] for start in range(0, len(table), CHUNK_BYTES)]
            return joined([msgpack.packb([VERSION, *position, len(pieces), *limits]), *pieces], machine())

        return write

    def restore(self, chunks: Sequence[bytes] | PreparedSnapshot, expected: tuple[int, bytes] | None = None) -> None:
        """Replace the state by a snapshot. On a witness, only the position in the log changes, and never backwards. `expected`:
        (index, chain value) that the snapshot must have; None: any. Raises ValueError if the snapshot is malformed; the old state
        then stays."""
        prepared = chunks if isinstance(chunks, PreparedSnapshot) else self.prepare(chunks, expected)
        if prepared.problem:
            raise ValueError(prepared.problem)
        index, term, chain = prepared.position
        table = prepared.sessions
        if table is None or prepared.restore_machine is None:
            if index > self.applied_index:
                self.applied_index, self.applied_term, self.chain = index, term, chain
            return
        prepared.restore_machine()
        self.sessions = table
        self.limits = prepared.limits
        self._limit_machine()
        self._unfinished = None
        self.digest_unfinished = False
        self.applied_index, self.applied_term, self.chain = index, term, chain

    def prepare(self, chunks: Sequence[bytes], expected: tuple[int, bytes] | None = None) -> PreparedSnapshot:
        """Do as much of `restore` as is possible without changing the state. May be called in any thread. Raises ValueError."""
        head = chunks[0] if chunks else b""
        try:
            version, *fields = msgpack.unpackb(head, raw=False)
        except Exception as error:
            raise ValueError(f"not a snapshot of a replicated state: {error}") from None
        check_version("the snapshot's state", version, VERSION)
        if list(map(type, fields[:4])) != [int, int, bytes, int] or not 0 <= fields[3] < len(chunks):
            raise ValueError(f"not a snapshot of a replicated state: its first chunk is malformed ({reprlib.repr(fields)})")
        index, term, chain, pieces = fields[:4]
        if expected is not None and (index, chain) != expected:
            raise ValueError(
                f"the snapshot of entry {index} is not the announced one of entry {expected[0]}: its index or chain value differs"
            )
        prepared = PreparedSnapshot()
        prepared.position = (index, term, chain)
        if self.witness:
            return prepared
        prepared.limits = Limits.read(fields[4:]) if version == VERSION else self._first_limits
        prepared.sessions = table = Sessions(prepared.limits)
        table.load(b"".join(chunks[1 : 1 + pieces]))
        lazy, rest = self.abilities.lazy_snapshots, chunks[1 + pieces :]
        prepared.restore_machine = partial(self.machine.restore, rest) if lazy is None else lazy.prepare_restore(rest)
        return prepared


class WatchedState(ReplicatedState):
    """A replicated state that calls `hooks` with each encoded log entry before applying it. A simulation uses it."""

    def __init__(self, machine: Machine, limits: Limits, hooks: Sequence[Callable[[bytes], None]], witness: bool = False) -> None:
        super().__init__(machine, limits, witness)
        self._hooks = hooks
        self.rewrite: Callable[[int, bytes], bytes] | None = None
        """If set: (index, first chunk of a snapshot) -> what takes the place of that chunk."""
        self.outcome_hooks: list[Callable[[Outcome], None]] = []
        """Called with each `Outcome` that results from an entry."""

    def apply(self, entry: bytes, compare: bool = True) -> list[Applied]:
        for hook in self._hooks:
            hook(entry)
        applied = super().apply(entry, compare)
        for item in applied:
            outcome = item.message if isinstance(item, SignedOutcome) else item
            if isinstance(outcome, Outcome):
                for outcome_hook in self.outcome_hooks:
                    outcome_hook(outcome)
        return applied

    def freeze(self) -> Callable[[], Sequence[bytes]]:
        if self.rewrite is None:
            return super().freeze()
        chunks = list(super().freeze()())
        chunks[0] = self.rewrite(self.applied_index, chunks[0])
        return chunks.copy
