"""Multi-Paxos (Lamport, "Paxos Made Simple", 2001) with a stable leader. Every node is proposer, acceptor and learner. For the
numbered rules see `consensus/core.py`.

The log is a row of *slots*, and a *ballot* is one node's attempt to lead.

- Phase 1, once for all slots: a majority promises to ignore lower ballots, and reports what it has accepted. For each slot, the
  new leader must propose the reported entry with the highest ballot, because that one may be chosen already.
- Phase 2: an entry is *chosen* when a majority has accepted it in the same ballot. Nodes accept slots in order, so a log has no
  holes, and one number acknowledges a whole batch.

Unlike in Raft, any node can be elected, however short its log is, and no log is ever truncated. So a follower may keep entries of
an old ballot beyond the end of the leader's log, until they are overwritten.

Left out: changes of the members, handovers, limits on disk space, and the repair of damaged disks.
"""

import struct
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, NamedTuple

from ridethrough import (
    NEVER,
    Core,
    CoreView,
    EntryKind,
    Out,
    Record,
    Refusal,
    RefusalCode,
    Role,
    SnapshotMeta,
    encode_entry,
    entry_position,
    has_majority,
    reached_by_majority,
    register,
    sometimes,
)

BATCH_BYTES: Final = 1 << 20
"""A message takes no further entry once it has this many bytes of them."""
BATCH_ENTRIES: Final = 1024

STATE, ACCEPTED = 1, 2
"""The kinds of journal records: (promised ballot, chosen index), and (ballot, entry)."""
_STATE, _BALLOT = struct.Struct("<QQ"), struct.Struct("<Q")


# ---------------------------------------------------------------------------------------------------------------- messages


@dataclass(slots=True)
class Message:
    ballot: int
    """The highest ballot that the sender has promised."""


@register(130)
@dataclass(slots=True)
class Probe(Message):
    """Have you lost the leader, too? Without this question, a node that hears nobody would depose one leader after the other."""


@register(131)
@dataclass(slots=True)
class Support(Message):
    """Yes."""


@register(132)
@dataclass(slots=True)
class Prepare(Message):
    """Phase 1a: promise this ballot, and report your slots after index `after`."""

    after: int


@register(133)
@dataclass(slots=True)
class Promise(Message):
    """Phase 1b: entries, and the ballots in which they were accepted. `more`: they did not all fit, so ask for the rest."""

    chosen: int
    ballots: list[int]
    entries: list[bytes]
    more: bool


@register(134)
@dataclass(slots=True)
class Accept(Message):
    """Phase 2a: accept these entries after index `after`. Without entries it is a heartbeat."""

    after: int
    entries: list[bytes]
    chosen: int
    read_round: int


@register(135)
@dataclass(slots=True)
class Accepted(Message):
    """Phase 2b: the sender has the leader's log up to `matched` on its disk. `gap`: it has missed an `Accept`."""

    matched: int
    gap: bool
    read_round: int


@register(136)
@dataclass(slots=True)
class Reject(Message):
    """The answer to a message of a lower ballot."""


@register(137)
@dataclass(slots=True)
class Offer(Message):
    """The slots that you need are gone; fetch this snapshot. The fields are those of `SnapshotMeta`."""

    index: int
    term: int
    chain: bytes
    members: list[str]
    root: bytes
    size: int


@register(138)
@dataclass(slots=True)
class ReadRequest(Message):
    """A follower asks the leader for a read barrier."""

    token: int


@register(139)
@dataclass(slots=True)
class ReadReply(Message):
    token: int
    index: int


# ------------------------------------------------------------------------------------------------------------------- state


class Slot(NamedTuple):
    ballot: int
    entry: bytes

    def record(self) -> Record:
        return ACCEPTED, _BALLOT.pack(self.ballot) + self.entry


@dataclass(slots=True)
class Election:
    """What a node has collected since it lost the leader."""

    supporters: set[str]
    promised: dict[str, int] = field(default_factory=dict)
    """Node that has reported all its slots -> its chosen index."""
    reported: dict[int, list[Slot]] = field(default_factory=dict)
    """Index -> what the nodes have accepted there."""


@dataclass(slots=True)
class Follower:
    """What the leader knows of a follower."""

    sent: int
    heard_at: int
    matched: int = 0
    read_round: int = 0
    resend_after: int | None = None
    """Where to go on with the next heartbeat. Not at once, because every message behind a lost one reports the same gap."""


class Read(NamedTuple):
    """A read barrier at the leader. It passes when a majority has answered `round`: then no other leader can have chosen
    anything before the barrier was requested."""

    asker: str
    token: int
    covers: int
    round: int


class Paxos(Core):
    def __init__(self, node: str, members: Sequence[str], rng: Random) -> None:
        self.node, self.members, self.rng = node, tuple(members), rng
        self.peers = tuple(member for member in members if member != node)
        self.heartbeat, self.election_timeout = 30_000, 120_000  # microseconds
        self.deadline = NEVER

        self.ballot = 0  # the highest one promised
        self.snapshot: SnapshotMeta | None = None
        self.base = 0  # the index before that of `slots[0]`
        self.slots: list[Slot] = []
        self.chosen = 0  # up to here, the entries in `slots` are known to be chosen
        self.matched = 0  # up to here, they are chosen, or accepted in `ballot`
        self.durable = 0  # the part of `matched` that is on disk
        self.delivered = 0
        self.writes: deque[tuple[int, int]] = deque()  # unfinished ones: (ticket, what `durable` will be)
        self.writing_since = 0

        self.role = Role.FOLLOWER
        self.resigned = False
        self.leader: str | None = None
        self.leader_heard_at = 0
        self.asked: dict[int, int] = {}  # a follower's read barriers: token -> when it asked the leader
        self.election = Election(set())
        self.followers: dict[str, Follower] = {}
        self.inherited = 0  # a leader's first own entry; earlier leaders have chosen nothing after it
        self.read_round = 0
        self.reads: deque[Read] = deque()

    def set_timeouts(self, heartbeat: int, election: int) -> None:
        self.heartbeat, self.election_timeout = heartbeat, election

    @property
    def last(self) -> int:
        return self.base + len(self.slots)

    def observe(self) -> CoreView:
        return CoreView(
            self.node, self.role.name.lower(), self.ballot, voted_for=None, leader=self.leader, commit_index=self.chosen,
            durable_index=self.durable, first_index=self.base + 1, last_index=self.last, members=self.members,
            match_index={name: follower.matched for name, follower in self.followers.items()}, storage_stalled=False,
        )  # fmt: skip

    # ---------------------------------------------------------------------------------------------------------- journal

    def recover(self, records: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        self.snapshot = snapshot
        self.base = self.chosen = self.delivered = snapshot.index if snapshot else 0
        for kind, data in records:
            if kind == STATE:
                self.ballot, chosen = _STATE.unpack(data)
                self.chosen = max(self.chosen, chosen)
                continue
            slot = Slot(_BALLOT.unpack_from(data)[0], data[_BALLOT.size :])
            index = entry_position(slot.entry)[0]
            if index > self.last + 1:
                raise ValueError(f"the journal has slot {index}, but not slot {self.last + 1}")
            if index > self.base:
                self.slots[index - self.base - 1 : index - self.base] = [slot]
        if self.chosen > self.last:
            raise ValueError(f"slot {self.chosen} is chosen, but the journal ends at slot {self.last}")
        self.matched = self.durable = self.chosen + sum(slot.ballot == self.ballot for slot in self._slots_after(self.chosen))

    def state_records(self) -> list[Record]:
        return [self._state_record(), *(slot.record() for slot in self._slots_after(self.snapshot.index if self.snapshot else 0))]

    def _state_record(self) -> Record:
        # The chosen index need not be durable, but it spares a restarted cluster from accepting its whole log again.
        return STATE, _STATE.pack(self.ballot, self.chosen)

    def _slots_after(self, index: int) -> list[Slot]:
        return self.slots[index - self.base :]

    def _batch_after(self, index: int) -> list[Slot]:
        """Return as many of the slots after `index` as fit into a message."""
        batch, size = self.slots[index - self.base : index - self.base + BATCH_ENTRIES], 0
        for count, slot in enumerate(batch, 1):
            size += len(slot.entry)
            if size >= BATCH_BYTES:
                return batch[:count]
        return batch

    def _write(self, slots: Sequence[Slot], now: int, out: Out) -> None:
        out.records += [self._state_record(), *(slot.record() for slot in slots)]
        out.ticket += 1
        if not self.writes:
            self.writing_since = now
        self.writes.append((out.ticket, self.matched))

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        while self.writes and self.writes[0][0] <= ticket:
            self.durable = max(self.durable, self.writes.popleft()[1])
        self.writing_since = now
        if self.role is Role.CANDIDATE and not self.writes:  # its own promise counts only now (rule 3)
            self._count_promise(self.node, self.chosen, now, out)
        self._learn(out)

    # ----------------------------------------------------------------------------------------------------------- inputs

    def start(self, now: int, out: Out) -> None:
        self._follow(None, now, out)
        self._learn(out)

    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        if sender not in self.peers or not isinstance(message, Message):
            return
        if message.ballot < self.ballot:
            if isinstance(message, Probe | Prepare | Accept):
                out.wait.append((sender, Reject(self.ballot)))
            return
        if message.ballot > self.ballot:
            self._promise(message.ballot, now, out)
        match message:
            case Accept():
                self._on_accept(sender, message, now, out)
            case Accepted() if self.role is Role.LEADER:
                self._on_accepted(sender, message, now, out)
            case Probe() if not self._has_live_leader(now):
                out.wait.append((sender, Support(self.ballot)))
            case Support() if self.role is Role.PRECANDIDATE:
                self._count_support(sender, now, out)
            case Prepare():
                self._on_prepare(sender, message, out)
            case Promise() if self.role is Role.CANDIDATE:
                self._on_promise(sender, message, now, out)
            case Offer():
                self._on_offer(sender, message, out)
            case ReadRequest() if self.role is Role.LEADER:
                self._begin_read(sender, message.token, False, out)
            case ReadReply() if message.token in self.asked:
                del self.asked[message.token]
                out.reads.append((message.token, message.index))
        self._learn(out)

    def timeout(self, now: int, out: Out) -> None:
        if now < self.deadline:
            return
        if self.role is Role.LEADER and self._can_lead(now):
            self._send_heartbeats(now, out)
            return
        self._follow(None, now, out)
        if not self.resigned:
            self.role = Role.PRECANDIDATE
            out.wait += [(peer, Probe(self.ballot)) for peer in self.peers]
            self._count_support(self.node, now, out)

    def resign(self, now: int, out: Out) -> None:
        self.resigned = True
        if self.role is not Role.FOLLOWER:
            self._follow(None, now, out)

    def rejoin(self, now: int, out: Out) -> None:
        self.resigned = False

    # ------------------------------------------------------------------------------------------------ phase 1: election

    def _follow(self, leader: str | None, now: int, out: Out) -> None:
        """Give up whatever this node was doing, and follow `leader`, or wait for one."""
        self.role, self.leader, out.changed = Role.FOLLOWER, leader, True
        tokens = [*self.asked, *(read.token for read in self.reads if read.asker == self.node)]
        out.refused_reads += [(token, Refusal(RefusalCode.NO_QUORUM, "the leader has changed", leader)) for token in tokens]
        self.asked, self.reads, self.followers, self.election = {}, deque(), {}, Election(set())
        self.inherited = self.read_round = 0
        self._postpone_election(now)

    def _postpone_election(self, now: int) -> None:
        self.deadline = now + self.election_timeout + self.rng.randrange(self.election_timeout)

    def _has_live_leader(self, now: int) -> bool:
        return self.role is Role.LEADER or (self.leader is not None and now - self.leader_heard_at < self.election_timeout)

    def _promise(self, ballot: int, now: int, out: Out) -> None:
        """Ignore lower ballots from now on. Entries that are not known to be chosen stay, but must be accepted again."""
        self.ballot, self.matched, self.durable = ballot, self.chosen, min(self.durable, self.chosen)
        self.writes = deque((ticket, min(index, self.chosen)) for ticket, index in self.writes)
        self._write([], now, out)
        self._follow(None, now, out)

    def _count_support(self, supporter: str, now: int, out: Out) -> None:
        self.election.supporters.add(supporter)
        if has_majority(self.members, self.election.supporters):
            count = len(self.members)  # the remainder of a ballot says whose it is, so no two nodes use the same one
            self._promise((self.ballot // count + 1) * count + self.members.index(self.node), now, out)
            self.role = Role.CANDIDATE
            self._note(self._slots_after(self.chosen))
            out.wait += [(peer, Prepare(self.ballot, self.chosen)) for peer in self.peers]

    def _on_prepare(self, candidate: str, message: Prepare, out: Out) -> None:
        if message.after < self.base:
            sometimes("paxos: a candidate needs a snapshot")
            self._offer_snapshot(candidate, out)
            return
        batch = self._batch_after(message.after)
        ballots, entries = [slot.ballot for slot in batch], [slot.entry for slot in batch]
        out.wait.append((candidate, Promise(self.ballot, self.chosen, ballots, entries, message.after + len(batch) < self.last)))

    def _on_promise(self, sender: str, message: Promise, now: int, out: Out) -> None:
        self._note(map(Slot, message.ballots, message.entries, strict=True))
        if message.more:
            self._postpone_election(now)
            out.wait.append((sender, Prepare(self.ballot, entry_position(message.entries[-1])[0])))
        else:
            self._count_promise(sender, message.chosen, now, out)

    def _note(self, slots: Iterable[Slot]) -> None:
        for slot in slots:
            known = self.election.reported.setdefault(entry_position(slot.entry)[0], [])
            if slot not in known:
                known.append(slot)

    def _count_promise(self, sender: str, chosen: int, now: int, out: Out) -> None:
        promised, reported = self.election.promised, self.election.reported
        promised[sender] = chosen
        if not has_majority(self.members, promised):
            return
        self.role, self.leader, self.election, out.changed = Role.LEADER, self.node, Election(set()), True
        self.followers = {peer: Follower(promised.get(peer, self.chosen), now) for peer in self.peers}
        self._accept([self._pick(reported[index]) for index in sorted(reported) if index > self.chosen], now, out)
        self.inherited, self.deadline = self.last + 1, now + self.heartbeat
        self.propose([(EntryKind.NOOP, b"")], now, out)

    def _pick(self, reported: list[Slot]) -> bytes:
        """Return the entry that a new leader must propose for a slot. The safety of Paxos rests on this choice."""
        if len({slot.entry for slot in reported}) > 1:
            sometimes("paxos: phase 1 finds two entries for a slot")
        return max(reported).entry

    # --------------------------------------------------------------------------------------------- phase 2: replication

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        if self.role is not Role.LEADER:
            return self._refusal()
        self._accept([encode_entry(index, self.ballot, *one) for index, one in enumerate(payloads, self.last + 1)], now, out)
        for peer in self.peers:
            self._send(peer, out)
        return None

    def _refusal(self) -> Refusal:
        if self.leader is None:
            return Refusal(RefusalCode.NO_QUORUM, "no leader is known")
        return Refusal(RefusalCode.NOT_LEADER, f"{self.leader} leads", self.leader)

    def _accept(self, entries: Sequence[bytes], now: int, out: Out) -> None:
        """Accept entries for the slots after `matched`."""
        if entries:
            slots, place = [Slot(self.ballot, entry) for entry in entries], self.matched - self.base
            self.slots[place : place + len(slots)] = slots
            self.matched += len(slots)
            self._write(slots, now, out)

    def _send(self, peer: str, out: Out) -> None:
        """Send a follower its next batch, without waiting for its answer to the last one. The leader's own write goes on
        meanwhile: the message asserts only the ballot, which is durable, and which the leader never uses after a restart."""
        follower = self.followers[peer]
        entries = [slot.entry for slot in self._batch_after(follower.sent)] if follower.sent >= self.base else []
        out.now.append((peer, Accept(self.ballot, follower.sent, entries, self.chosen, self.read_round)))
        follower.sent += len(entries)

    def _send_heartbeats(self, now: int, out: Out) -> None:
        self.deadline = now + self.heartbeat
        for peer, follower in self.followers.items():
            if follower.resend_after is not None:
                follower.sent, follower.resend_after = max(follower.resend_after, follower.matched), None
            self._send(peer, out)
            if follower.sent < self.base:
                sometimes("paxos: a follower needs a snapshot")
                self._offer_snapshot(peer, out)

    def _can_lead(self, now: int) -> bool:
        """A leader that hears no majority, or whose disk hangs, must fall silent: its heartbeats would prevent an election."""
        since = now - 4 * self.election_timeout
        heard = [self.node, *(peer for peer, follower in self.followers.items() if follower.heard_at > since)]
        return has_majority(self.members, heard) and not (self.writes and self.writing_since <= since)

    def _on_accept(self, leader: str, message: Accept, now: int, out: Out) -> None:
        if self.leader != leader:
            self._follow(leader, now, out)
        self.leader_heard_at = now
        self._postpone_election(now)
        self._expire_reads(now, out)
        gap = message.after > self.matched
        if not gap:
            self._accept(message.entries[self.matched - message.after :], now, out)
        self.chosen = max(self.chosen, min(message.chosen, self.matched))
        out.wait.append((leader, Accepted(self.ballot, self.matched, gap, message.read_round)))

    def _on_accepted(self, peer: str, message: Accepted, now: int, out: Out) -> None:
        follower = self.followers[peer]
        follower.heard_at = now
        follower.read_round = max(follower.read_round, message.read_round)
        follower.resend_after = message.matched if message.gap else None
        if message.matched > follower.matched:
            follower.matched, follower.sent = message.matched, max(follower.sent, message.matched)
            if self.base <= follower.sent < self.last:  # it is catching up
                self._send(peer, out)

    def _learn(self, out: Out) -> None:
        """Hand out the entries that are chosen and on this node's disk (rule 3)."""
        if self.role is Role.LEADER:
            accepted = reached_by_majority([self.durable, *(follower.matched for follower in self.followers.values())])
            self.chosen = max(self.chosen, accepted)
            self._finish_reads(out)
        end = min(self.chosen, self.durable)
        if end > self.delivered:
            out.committed += [slot.entry for slot in self.slots[self.delivered - self.base : end - self.base]]
            self.delivered = end

    # ------------------------------------------------------------------------------------------------------------ reads

    def read(self, token: int, now: int, out: Out, lazy: bool = False) -> None:
        if self.role is Role.LEADER:
            self._begin_read(self.node, token, lazy, out)
            self._finish_reads(out)
        elif self.leader is None:
            out.refused_reads.append((token, self._refusal()))
        else:
            self.asked[token] = now
            out.now.append((self.leader, ReadRequest(self.ballot, token)))

    def _begin_read(self, asker: str, token: int, lazy: bool, out: Out) -> None:
        self.read_round += 1
        self.reads.append(Read(asker, token, max(self.chosen, self.inherited), self.read_round))
        if not lazy:  # otherwise the round goes out with the next heartbeat
            for peer in self.peers:
                self._send(peer, out)

    def _finish_reads(self, out: Out) -> None:
        confirmed = reached_by_majority([self.read_round, *(follower.read_round for follower in self.followers.values())])
        while self.reads and self.reads[0].round <= confirmed and self.reads[0].covers <= self.chosen:
            read = self.reads.popleft()
            if read.asker == self.node:
                out.reads.append((read.token, read.covers))
            else:
                out.now.append((read.asker, ReadReply(self.ballot, read.token, read.covers)))

    def _expire_reads(self, now: int, out: Out) -> None:
        for token in [token for token, asked_at in self.asked.items() if now - asked_at > 2 * self.election_timeout]:
            del self.asked[token]
            out.refused_reads.append((token, Refusal(RefusalCode.NO_QUORUM, "the leader has not answered", self.leader)))

    # -------------------------------------------------------------------------------------------------------- snapshots

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        if self.snapshot is not None:  # keep the slots since the snapshot before, for followers that are a little behind
            self._drop_slots(min(self.snapshot.index, meta.index))
        if self.snapshot is None or meta.index >= self.snapshot.index:
            self.snapshot = meta

    def snapshot_installed(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        self.snapshot = meta
        self._drop_slots(meta.index)  # later slots stay: an acceptor must not forget what it has accepted
        self.chosen, self.matched = max(self.chosen, meta.index), max(self.matched, meta.index)
        self.durable, self.delivered = max(self.durable, meta.index), max(self.delivered, meta.index)
        self._learn(out)

    def _drop_slots(self, index: int) -> None:
        if index > self.base:
            self.slots, self.base = self._slots_after(index), index

    def _offer_snapshot(self, peer: str, out: Out) -> None:
        meta = self.snapshot
        assert meta is not None  # slots are dropped only for a snapshot
        out.wait.append((peer, Offer(self.ballot, meta.index, meta.term, meta.chain, list(meta.members), meta.root, meta.size)))

    def _on_offer(self, peer: str, offer: Offer, out: Out) -> None:
        # The promise must be on disk before the snapshot is. Otherwise, after a restart, this node could follow an older leader,
        # and acknowledge that leader's entries for slots in which the snapshot has others.
        if offer.index > self.matched and not self.writes:
            out.install = peer, SnapshotMeta(offer.index, offer.term, offer.chain, tuple(offer.members), offer.root, offer.size)
