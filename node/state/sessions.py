"""Client sessions: they make each command take effect exactly once, across retries, leader changes and snapshots (Raft thesis,
section 6.3).

A client numbers the commands of its session. The session table remembers the result of each number, so a retried command is
answered from the table and not applied again. A number is *settled* when its client has the outcome and will not retry it; its
result is then forgotten. `low` is the number up to which everything is settled.

A session belongs to the client that opened it. The owner is the name in the client's certificate (`client/alice`) or, if requests
are signed, the client's public key. Requests of other clients are refused as if the session did not exist.

Sessions are opened and forgotten only by log entries, so every replica has the same table at the same index. With Raft, if a
session seems idle by the leader's clock, the leader proposes an entry that forgets it. The entry has no effect if the session has
been used in the meantime.

Followers measure the idle time, too, so that sessions expire even if the leader changes often. A node that restarts begins to
measure again. So a session may expire later than after `session_ttl_s`, but never earlier.
"""

from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha256
from heapq import heapify, heappop, heappush, heapreplace
from typing import Any, Final

import msgpack

from consensus.marks import sometimes
from node.hash_tree import HashTree
from node.limits import Limits
from node.protocol import Code, Outcome, Refused, SessionOpened
from node.state.blocks import PACKER, PLACES

SHORT_BYTES: Final = 64
"""A result of up to this many bytes counts as `ROW_BYTES` bytes of memory. For longer ones, the excess is added."""
ROW_BYTES: Final = 320
"""Bytes of memory counted for each remembered result. If the result is longer than `SHORT_BYTES` bytes, the excess is added."""
SLICE: Final = 256
"""Number of commands of one request that are applied before the memory for results is checked again."""
OWNERS_SHARE: Final = 4
"""One session may use at most 1/4 of the memory for results. One owner may have at most 1/4 of `Limits.sessions`; a further
session replaces the owner's longest idle one. This limit does not apply to owners that are public keys."""
_FEW: Final = 64
"""A table with at most this many sessions and results is hashed as a whole, which is cheaper than a tree of pages."""
_PAGE: Final = 8
"""Results are hashed in pages of 2 ** 8 sequence numbers. Only changed pages are hashed again."""
_PAGE_BYTES: Final = 1024
"""A changed page counts as this many bytes to hash, even with a single result, because all its numbers are looked up."""

Owner = str | bytes
"""The name in the client's certificate, or the client's public key if requests are signed."""
Row = tuple[int, int, int, bytes, bytes]
"""An applied command: (number, log index, position in the entry, hash of the log up to that entry, result). Snapshots contain
these tuples."""
type _Group = tuple[list[int], int, list[int], bytes, list[bytes]]
"""Commands of one log entry: (numbers, log index, positions in the entry, hash of the log, results)."""


class Session:
    """One session: which commands have taken effect, and their results."""

    __slots__ = (
        "_done", "_groups", "chain", "changed_pages", "excess", "hashed_low", "high", "last_index", "low", "nonce", "owner",
        "pages", "rows",
    )  # fmt: skip

    def __init__(self, last_index: int, owner: Owner = "", nonce: int = 0, chain: bytes = b"") -> None:
        """`last_index`: log index at which the session was last used. `nonce`: number of the signed request that opened the
        session; 0 if it was not signed."""
        self.owner = owner
        self.nonce = nonce
        self.chain = chain
        """Only for sessions opened with a signed request: the chain value (a hash of the log) at the entry that opened the
        session. It is part of the answer, and a repeated request must get the same answer."""
        self.low = 0
        """Every command number up to this one is settled: the client will not retry it, and its result is forgotten."""
        self.high = 0
        """The highest command number that was applied or settled."""
        self.last_index = last_index
        self._done: dict[int, Row] = {}
        self._groups: list[_Group] = []
        """The newest results, in ascending order, as `remember` got them. Most results are forgotten (`settle`) before anybody
        asks for them, so they are moved to `_done` only when needed."""
        self.rows = 0
        """Number of remembered results."""
        self.excess = 0
        """Total of `excess_of` for all remembered results."""
        self.pages: dict[int, bytes] = {}
        """Page number -> hash of that page of `done`. The hashes of the pages in `changed_pages` are out of date."""
        self.changed_pages: dict[int, None] = {}
        self.hashed_low = 0
        """The value of `low` when the session was last hashed."""

    @property
    def done(self) -> dict[int, Row]:
        """Command number -> its row, for every applied command above `low`."""
        self._split_groups(len(self._groups))
        return self._done

    def _split_groups(self, count: int) -> None:
        """Move the first `count` groups of results to `_done`."""
        for seqs, index, places, chain, results in self._groups[:count]:
            for seq, where, result in zip(seqs, places, results, strict=True):
                self._done[seq] = (seq, index, where, chain, result)
        del self._groups[:count]

    def hash(self, name: int) -> bytes:
        """Return a 32-byte hash of the whole session, whose number is `name`. Only pages that changed since the last call are
        hashed again."""
        first = self.low >> _PAGE
        if self.low != self.hashed_low:
            for page in [page for page in self.pages if page < first]:
                del self.pages[page]
            self.changed_pages[first] = None
            self.hashed_low = self.low
        done = self.done
        for page in self.changed_pages:
            if page < first:
                continue  # everything in it is settled
            rows = [done[seq] for seq in range(page << _PAGE, (page + 1) << _PAGE) if seq in done]
            if rows:
                self.pages[page] = sha256(PACKER.pack(rows)).digest()
            else:
                self.pages.pop(page, None)
        self.changed_pages = {}
        pages = sorted(self.pages)
        head = [name, self.owner, self.low, self.high, self.last_index, self.nonce, self.chain, pages]
        return sha256(b"".join([PACKER.pack(head), *map(self.pages.__getitem__, pages)])).digest()

    def remember(self, seqs: list[int], index: int, places: list[int], chain: bytes, results: list[bytes]) -> int:
        """Store the results of new commands, whose numbers `seqs` are ascending. Returns by how much `excess` has grown.
        Raises ValueError unless there is one result for each command."""
        if len(results) != len(seqs):
            raise ValueError(f"{len(results)} results of {len(seqs)} commands")
        if seqs[0] <= self.high:
            self._split_groups(len(self._groups))  # the groups must stay in ascending order
        self._groups.append((seqs.copy(), index, places.copy(), chain, list(results)))
        self.rows += len(seqs)
        excess = 0
        for result in results:
            if len(result) > SHORT_BYTES:
                excess += len(result) - SHORT_BYTES
        self.excess += excess
        self.high = max(self.high, seqs[-1])
        first, last = seqs[0] >> _PAGE, seqs[-1] >> _PAGE
        if last - first < len(seqs):
            for page in range(first, last + 1):
                self.changed_pages[page] = None
        else:  # the numbers are far apart
            self.changed_pages.update({seq >> _PAGE: None for seq in seqs})
        return excess

    def settle(self, low: int) -> int:
        """Forget the results of all numbers up to `low`. Returns by how much `excess` has shrunk."""
        if self.excess:
            self._split_groups(len(self._groups))
        self._settle_groups(low)
        done = self._done
        others = self.rows - len(done)
        few = low - self.low <= len(done)
        freed = 0
        if few and not self.excess:
            for seq in range(self.low + 1, low + 1):
                done.pop(seq, None)
        else:
            gone = range(self.low + 1, low + 1) if few else [seq for seq in done if seq <= low]
            rows = [done.pop(seq) for seq in gone if seq in done]
            freed = sum(excess_of(row[4]) for row in rows)
            self.excess -= freed
        self.rows = others + len(done)
        self.low = low
        self.high = max(self.high, low)
        return freed

    def _settle_groups(self, low: int) -> None:
        """Forget the groups that have no number above `low`. A group with numbers on both sides of it is moved to `_done`."""
        groups, settled = self._groups, 0
        while settled < len(groups) and groups[settled][0][-1] <= low:
            self.rows -= len(groups[settled][0])
            settled += 1
        del groups[:settled]
        if groups and groups[0][0][0] <= low:
            self._split_groups(1)

    def restore(self, low: int, high: int, done: list[list[Any]]) -> None:
        """Set the fields from a snapshot. `done`: the rows of the property `done`."""
        self.low, self.high = low, high
        self._done = {row[0]: (row[0], row[1], row[2], row[3], row[4]) for row in done}
        self._groups, self.rows = [], len(self._done)
        self.excess = sum(excess_of(row[4]) for row in done)
        self.changed_pages = {row[0] >> _PAGE: None for row in done}


def excess_of(result: bytes) -> int:
    """Return the number of bytes of a result above `SHORT_BYTES`."""
    return max(0, len(result) - SHORT_BYTES)


def _full(name: int, seqs: list[int]) -> Refused:
    reason = "too many results are remembered; declare the received ones settled, then retry with the same numbers"
    return Refused(0, name, seqs, Code.FULL, reason, None)


def _unknown(name: int, seqs: list[int]) -> Refused:
    reason = f"session {name} was never opened or has expired"
    return Refused(0, name, seqs, Code.UNKNOWN_SESSION, reason, None)


def _forgotten(name: int, seqs: list[int], low: int) -> Refused:
    reason = f"the client has declared every number up to {low} settled"
    return Refused(0, name, seqs, Code.FORGOTTEN, reason, None)


def _dump(rows: list[list[Any]], packer: msgpack.Packer | None = None) -> bytes:
    """Encode the rows of `Sessions._as_rows`. `packer`: an existing one, which saves time; None: use a new one."""
    packer = packer or msgpack.Packer(use_bin_type=True)  # a new one: two threads must not share it
    parts: list[bytes] = [packer.pack_array_header(len(rows))]
    for row in rows:
        row[4].sort()  # by sequence number, the first field
        parts.append(packer.pack(row))
    return b"".join(parts)


def _number_of(name: int) -> int:
    """Return a number that distributes the sessions evenly over the buckets of a `HashTree`."""
    return name // PLACES + name % PLACES


def _ascending(seqs: list[int]) -> bool:
    # Every write comes here, and an interpreted loop takes half as long as `all` with a generator.
    for place in range(1, len(seqs)):  # noqa: SIM110
        if seqs[place - 1] >= seqs[place]:
            return False
    return True


def _merged(answers: list[Outcome | Refused]) -> list[Outcome | Refused]:
    """Merge consecutive outcomes that belong to the same log entry."""
    merged: list[Outcome | Refused] = []
    last: Outcome | None = None
    for item in answers:
        if not isinstance(item, Outcome):
            merged.append(item)
            last = None
        elif last is not None and last.index == item.index:
            last.seqs += item.seqs
            last.places += item.places
            last.results += item.results
        else:
            merged.append(item)
            last = item
    return merged


class Sessions:
    """The session table. It is part of the replicated state, so it must depend on the log only."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._rows = 0  # number of remembered results
        self._excess = 0  # total of `Session.excess`
        self._table: dict[int, Session] = {}  # in the order of opening
        self._tree = HashTree(_number_of)
        self._newest: dict[bytes, int] = {}  # key -> its session with the highest nonce (number of the opening request)
        self._of_owner: dict[Owner, dict[int, None]] = {}
        self._idle: list[tuple[int, int]] = []
        """A heap of (log index, session number), to find the longest idle session without a scan of the whole table. The index is
        that of a use of the session, not always the last one. `_longest_idle` corrects outdated elements when they reach the
        top."""

    def __len__(self) -> int:
        return len(self._table)

    def owner_of(self, name: int) -> Owner | None:
        """Return the owner of a session, or None if the session does not exist."""
        session = self._table.get(name)
        return None if session is None else session.owner

    def last_used(self) -> dict[int, int]:
        """Return session -> index at which it was last used."""
        return {name: session.last_index for name, session in self._table.items()}

    def limit(self, limits: Limits) -> None:
        """Set new limits. Forgets the longest idle sessions if the table is now too large."""
        self._limits = limits
        self._shrink(limits.sessions)

    def _shrink(self, most: int) -> None:
        while len(self._table) > most:
            sometimes("the table is full, and the longest idle session is forgotten")
            self._forget(self._longest_idle())

    def remembered_bytes(self) -> int:
        """Bytes counted for all remembered results."""
        return self._rows * ROW_BYTES + self._excess

    def open(self, index: int, place: int, chain: bytes, nonce: int, owner: str = "") -> SessionOpened:
        """Open a session for `owner`. The request is at position `place` of log entry `index`, and `chain` is a hash of the log
        up to there. The reply repeats `nonce`, the number of the request. If the table is full, the longest idle session is
        forgotten. If the owner already has the maximum number of sessions, its own longest idle one is forgotten."""
        name = index * PLACES + place
        self._enter(name, Session(index, owner))
        return SessionOpened(nonce, name, index, chain)

    def _enter(self, name: int, session: Session) -> None:
        table, index = self._table, session.last_index
        own = self._of_owner.get(session.owner)
        # The limit applies only to names from certificates. A limit for each public key would be useless, because a client can
        # create any number of keys.
        if own and session.owner and type(session.owner) is str and len(own) >= max(1, self._limits.sessions // OWNERS_SHARE):
            sometimes("an owner's further session takes the place of one of its own")
            self._forget(min(own, key=lambda other: (table[other].last_index, other)))
        self._shrink(self._limits.sessions - 1)
        table[name] = session
        self._of_owner.setdefault(session.owner, {})[name] = None
        heap = self._idle
        heappush(heap, (index, name))
        if len(heap) > 2 * len(table) + 64:  # at least half of the elements belong to forgotten sessions
            heap[:] = [(session.last_index, name) for name, session in table.items()]
            heapify(heap)
        self._tree.changed[name] = None
        self._tree.keep_up(self._hash_of)

    def open_signed(self, index: int, place: int, chain: bytes, key: bytes, nonce: int) -> SessionOpened | Refused:
        """Open a session that belongs to `key` if `nonce` is higher than that of the key's newest session. Otherwise nothing
        changes, so an old request that is sent again has no effect; the answer is that of `recall_opening`."""
        known = self.recall_opening(key, nonce)
        if known is not None:
            sometimes("a session is opened again that is open, or under an old nonce")
            return known
        name = index * PLACES + place
        self._enter(name, Session(index, key, nonce, chain))
        self._newest[key] = name
        return SessionOpened(nonce, name, index, chain)

    def recall_opening(self, key: bytes, nonce: int) -> SessionOpened | Refused | None:
        """Return the answer to a signed request to open a session, without changing anything. Returns None if the request would
        create a session."""
        newest = self._newest.get(key)
        if newest is None:
            return None
        session = self._table[newest]
        if nonce > session.nonce:
            return None
        if nonce == session.nonce:
            return SessionOpened(nonce, newest, newest // PLACES, session.chain)
        reason = f"this key has opened a session under nonce {session.nonce}; take a higher one"
        return Refused(nonce, 0, [], Code.FORGOTTEN, reason, None)

    def recall(self, name: int, seqs: list[int], key: bytes, reached: int) -> tuple[list[Outcome | Refused], bool]:
        """Look up the results of commands `seqs` of session `name`, which belongs to `key`. Returns (answers, complete). The
        answers are the same as those of `apply`, but nothing is applied. `complete` is False if some of the commands have not
        been applied yet. `reached`: index of the last log entry that was applied."""
        session = self._table.get(name)
        if session is None or session.owner != key:
            # A session that is not in the table has expired if this node has applied the entry that opened it. Otherwise it may
            # still be opened by a later entry.
            gone = session is not None or name // PLACES <= reached
            return ([_unknown(name, seqs)] if gone else []), gone
        if seqs and min(seqs) > session.high:
            return [], False  # all are new, as usual; `done` would make a row of every remembered result
        done, low = session.done, session.low
        answers: list[Outcome | Refused] = []
        forgotten: list[int] = []
        complete = True
        for seq in seqs:
            if seq <= low:
                forgotten.append(seq)
            elif seq in done:
                _, first_index, first_place, first_chain, result = done[seq]
                answers.append(Outcome(name, first_index, first_chain, [seq], [first_place], [result]))
            else:
                complete = False
        if forgotten:
            answers.append(_forgotten(name, forgotten, low))
        return _merged(answers), complete

    def _longest_idle(self) -> int:
        table, heap = self._table, self._idle
        while True:
            used, name = heap[0]
            session = table.get(name)
            if session is None:
                heappop(heap)
            elif session.last_index != used:
                heapreplace(heap, (session.last_index, name))
            else:
                return name

    def _forget(self, name: int) -> None:
        session = self._table.pop(name)
        self._rows -= session.rows
        self._excess -= session.excess
        self._tree.changed[name] = None
        key = session.owner
        others = self._of_owner[key]
        del others[name]
        if not others:
            del self._of_owner[key]
        if type(key) is not bytes:
            return
        if not others:
            del self._newest[key]
        elif self._newest[key] == name:
            del self._newest[key]
            # Older sessions of this key may still exist, if they have been used more recently. Find the newest of them.
            for other in others:
                self._note_newest(other, key)

    def _note_newest(self, name: int, key: bytes) -> None:
        known = self._newest.get(key)
        if known is None or self._table[known].nonce < self._table[name].nonce:
            self._newest[key] = name

    def expire(self, name: int, last_index: int) -> None:
        """Forget a session, unless it has been used after `last_index`."""
        session = self._table.get(name)
        if session is None:
            sometimes("a session expires that is gone already")
        elif session.last_index != last_index:
            sometimes("a session was used again before the log could expire it")
        else:
            sometimes("an idle session expires")
            self._forget(name)

    def apply(
        self,
        group: Sequence[Any],
        index: int,
        place: int,
        chain: bytes,
        apply: Callable[[Sequence[bytes]], list[bytes]],
        owner: Owner = "",
    ) -> list[Outcome | Refused]:
        """Apply those commands of a group that have not been applied before. Returns the answers to all commands of the group. If
        `owner` does not own the session, all commands are refused as if the session did not exist.

        `group`: [kind, session, low, seqs, commands, ...] (`node.state.blocks`). `index`: index of the log entry with the group.
        `place`: position of the group's first command in the entry. `chain`: a hash of the log up to `index`. `apply`: applies
        commands to the state machine and returns their results."""
        name, low, seqs, commands = group[1], group[2], group[3], group[4]
        session = self._table.get(name)
        if session is None or session.owner != owner:
            sometimes("commands of a session that the log does not know")
            return [_unknown(name, seqs)]
        session.last_index = index
        places = list(range(place, place + len(seqs)))
        before, excess = session.rows, session.excess
        pages = max(1, len(session.changed_pages))  # the first is part of the session, and the tree limits the number of those
        if low > session.low and self._is_full(session, before):
            # Settle first, to free memory for the new results. But do not settle the commands of this group before they are
            # applied.
            self._excess -= session.settle(min(low, max(session.low, min(seqs, default=low + 1) - 1)))
        # The common case first: all numbers are new and ascending.
        if seqs and seqs[0] > session.high and _ascending(seqs):
            if len(seqs) <= SLICE and not self._is_full(session, session.rows):
                results = apply(commands)
                self._excess += session.remember(seqs, index, places, chain, results)
                answers: list[Outcome | Refused] = [Outcome(name, index, chain, seqs, places, results)]
            else:
                answers = self._apply_new(session, name, seqs, commands, index, places, chain, apply)
        else:
            answers = self._apply_mixed(session, name, seqs, commands, index, places, chain, apply)
            if type(owner) is bytes:
                # A client of a BFT cluster compares the answers of several nodes. They must be equal, even if some nodes answer
                # the first attempt and others a retry.
                answers = _merged(answers)
        if low > session.low:
            self._excess -= session.settle(low)
        self._rows += session.rows - before
        to_hash = SHORT_BYTES * len(seqs) + max(0, session.excess - excess)
        to_hash += _PAGE_BYTES * max(0, len(session.changed_pages) - pages)
        self._tree.changed[name] = None
        self._tree.keep_up(self._hash_of, to_hash)
        return answers

    def _apply_new(
        self,
        session: Session,
        name: int,
        seqs: list[int],
        commands: list[bytes],
        index: int,
        places: list[int],
        chain: bytes,
        apply: Callable[[Sequence[bytes]], list[bytes]],
    ) -> list[Outcome | Refused]:
        """Apply commands whose numbers are all new and ascending. Stops when the memory for results is full; the remaining
        commands are refused and have no effect."""
        results: list[bytes] = []
        for start in range(0, len(seqs), SLICE):
            stop = start + SLICE
            if self._is_full(session, session.rows):
                sometimes("a session remembers too many results to take another command")
                break
            part = apply(commands[start:stop])
            self._excess += session.remember(seqs[start:stop], index, places[start:stop], chain, part)
            results += part
        taken = len(results)
        if taken == len(seqs):
            return [Outcome(name, index, chain, seqs, places, results)]
        if not taken:
            return [_full(name, seqs)]
        return [Outcome(name, index, chain, seqs[:taken], places[:taken], results), _full(name, seqs[taken:])]

    def _is_full(self, session: Session, rows: int) -> bool:
        """Return whether a session that remembers `rows` results may not accept another command. Each session may always use an
        equal share of the memory, even when all sessions together have reached the limit. So no session can block the others."""
        size = rows * ROW_BYTES + session.excess
        most = self._limits.results
        if size <= most // self._limits.sessions:
            return False
        return size >= most // OWNERS_SHARE or self._rows * ROW_BYTES + self._excess >= most

    def _apply_mixed(
        self,
        session: Session,
        name: int,
        seqs: list[int],
        commands: list[bytes],
        index: int,
        places: list[int],
        chain: bytes,
        apply: Callable[[Sequence[bytes]], list[bytes]],
    ) -> list[Outcome | Refused]:
        """Apply commands of which some may have been applied before. Those are answered with their first result, index and
        place."""
        answers: list[Outcome | Refused] = []
        forgotten: list[int] = []
        for seq, place, command in zip(seqs, places, commands, strict=True):
            if seq <= session.low:
                sometimes("a number is asked for again that its client has settled")
                forgotten.append(seq)
                continue
            known = session.done.get(seq)
            if known is not None:
                sometimes("a retried command is answered from memory")
            elif seq != session.low + 1 and self._is_full(session, session.rows):
                # The lowest unsettled number is applied anyway. Without its result, the client could never free any memory.
                answers.append(_full(name, [seq]))
                continue
            else:
                self._excess += session.remember([seq], index, [place], chain, apply([command]))
                known = session.done[seq]
            _, first_index, first_place, first_chain, result = known
            answers.append(Outcome(name, first_index, first_chain, [seq], [first_place], [result]))
        if forgotten:
            answers.append(_forgotten(name, forgotten, session.low))
        return answers

    def _hash_of(self, name: int) -> bytes | None:
        session = self._table.get(name)
        return None if session is None else session.hash(name)

    def digest(self) -> bytes:
        """Return a 32-byte hash of the table. Equal tables have equal digests. A small table is hashed as a whole; of a larger
        one, only what changed since the last call is hashed again."""
        if len(self._table) + self._rows <= _FEW:
            return sha256(_dump(self._as_rows(), PACKER)).digest()
        return self._tree.digest(self._hash_of)

    def dump(self) -> bytes:
        """Return the table as bytes, for a snapshot. Equal tables give equal bytes."""
        return self.freeze()()

    def size(self) -> int:
        """Return the number of sessions and remembered results together."""
        return len(self._table) + self._rows

    def dump_with(self, convert: Callable[[bytes], bytes]) -> bytes:
        """Like `dump`, with `convert(result)` in place of each result."""
        rows = self._as_rows()
        for row in rows:
            row[4] = [(*done[:4], convert(done[4])) for done in row[4]]
        return _dump(rows, PACKER)

    def freeze(self) -> Callable[[], bytes]:
        """Return a function that encodes the table as it is now, like `dump`. The function may be called later, in another
        thread."""
        return partial(_dump, self._as_rows())

    def _as_rows(self) -> list[list[Any]]:
        rows: list[list[Any]] = [
            [name, s.low, s.high, s.last_index, list(s.done.values()), s.owner] for name, s in self._table.items()
        ]
        if self._newest:
            for row, session in zip(rows, self._table.values(), strict=True):
                row += [session.nonce, session.chain]
        return rows

    def load(self, data: bytes) -> None:
        """Replace the table by one that `dump` has encoded. Raises ValueError if `data` is malformed."""
        try:
            table: dict[int, Session] = {}
            for row in msgpack.unpackb(data, raw=False):
                name, low, high, last_index, done = row[:5]
                session = table[name] = Session(last_index, *row[5:])
                session.restore(low, high, done)
        except Exception as error:
            raise ValueError(f"malformed session table: {error}") from None
        self._table = table
        self._tree = HashTree(_number_of)
        self._newest, self._of_owner = {}, {}
        self._idle = [(session.last_index, name) for name, session in table.items()]
        heapify(self._idle)
        self._rows = self._excess = 0
        for name, session in table.items():
            self._rows += session.rows
            self._excess += session.excess
            self._tree.changed[name] = None
            self._of_owner.setdefault(session.owner, {})[name] = None
            if type(session.owner) is bytes:
                self._note_newest(name, session.owner)
        self._tree.keep_up(self._hash_of, len(data))
