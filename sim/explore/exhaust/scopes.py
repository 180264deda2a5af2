"""Scopes: what `ridethrough partition exhaust` can search completely. `SCOPES` has the built-in ones."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final

from consensus.core import EntryKind, NodeId, Record, SnapshotMeta, encode_entry
from consensus.raft import records
from consensus.raft.membership import read_texts
from sim.explore.exhaust.bft_adversary import BFT, HONEST
from sim.explore.exhaust.bft_member import Start
from sim.explore.exhaust.protocol import RAFT, ExplorableProtocol

UNLIMITED: Final[Any] = inf
"""As the limit of something: it may happen any number of times."""


@dataclass(slots=True, frozen=True)
class Disk:
    """What a node's disk contains at the beginning. `log`: the term of each entry. `voted_for`: the node's vote in `term`.
    `snapshot`: the entries up to this index are only in a snapshot (0: there is none). `committed`: the node knows that the
    entries up to this index are committed. `lost`: (term, index) of the last entry that the log once had, if damage has destroyed
    the entries after `log`. `members`: index of an entry that changes the members -> the members from then on, in the text form
    of `consensus.raft.membership`. The snapshot must not cover such an entry."""

    term: int = 0
    log: tuple[int, ...] = ()
    voted_for: NodeId | None = None
    snapshot: int = 0
    committed: int = 0
    lost: tuple[int, int] | None = None
    members: Mapping[int, tuple[str, ...]] = field(default_factory=dict, hash=False)

    def journal(self) -> list[Record]:
        """Returns the records of Raft that describe this disk."""
        base = self.snapshot
        found = [records.hard_state(self.term, self.voted_for), records.base(base, self.log[base - 1] if base else 0)]
        for index, term in enumerate(self.log[base:], base + 1):
            texts = self.members.get(index)
            kind, payload = (EntryKind.MEMBERS, read_texts(texts).encode()) if texts else (EntryKind.BLOCK, b"x")
            found.append((records.ENTRY, encode_entry(index, term, kind, payload)))
        if self.committed:
            found.append(records.commit(self.committed))
        if self.lost:
            found.append(records.promise(self.term, self.voted_for, self.lost))
        return found

    def meta(self, members: tuple[NodeId, ...]) -> SnapshotMeta | None:
        """Returns the description of the snapshot, or None if there is none."""
        index = self.snapshot
        return SnapshotMeta(index, self.log[index - 1], b"chain", members, b"root", 1) if index else None


@dataclass(slots=True, frozen=True)
class Scope:
    """A prepared cluster, and how often each thing may happen in a run. `text`: what the scope tests."""

    name: str
    text: str
    disks: Mapping[NodeId, Disk | Start]
    """Member -> its disk. The members start with empty memories. A Byzantine member is not listed."""
    leader: NodeId | None = None
    """This member has just been elected by the others, except `absent`. None: all members have just started."""
    absent: tuple[NodeId, ...] = ()
    timeouts: int | Mapping[NodeId, int] = 1
    """How many deadlines may pass: in the whole cluster (a number), or at each node (a mapping). After a deadline, a follower
    starts an election, and a leader sends heartbeats. A member of a BFT cluster gives up its round."""
    silences: int = 0
    """How many leaders may step down because they hear from nobody."""
    restarts: int = 0
    """How many processes may end and start again. Unfinished writes are lost then."""
    proposals: int = 0
    """How many commands clients send to leaders."""
    changes: tuple[tuple[NodeId, ...], ...] = ()
    """The sets of members that operators may ask leaders for. They make at most as many requests as there are sets."""
    slow_disks: bool = False
    """Whether a node handles messages, deadlines and commands while it writes to disk. If not, only a restart can interrupt the
    write."""
    protocol: ExplorableProtocol = field(default=RAFT)
    reads: int = 0
    """How many linearizable reads clients ask leaders for."""
    snapshots: int = 0
    """How many snapshots nodes take (Raft only)."""
    snapshot_requests: tuple[tuple[NodeId, NodeId], ...] = ()
    """(sender, receiver) of requests for a snapshot that are on their way at the beginning."""
    founders: tuple[str, ...] = ()
    """The members at the beginning of the log, such as `n1 voter*2` or `n4 learner` (Raft only). Those without a disk are down.
    Empty: all nodes with a disk are voters."""
    witnesses: tuple[NodeId, ...] = ()
    """The nodes that vote, but never lead (Raft only)."""
    priorities: Mapping[NodeId, int] = field(default_factory=dict)
    """Node -> its priority as a leader, if that is not 1 (Raft only). With 0 it runs on battery power, and hands over at its
    next time-out."""
    electable: tuple[NodeId, ...] = ()
    """Each of these nodes must be elected in at least one run. This finds clusters that stand still whatever happens."""

    @property
    def members(self) -> tuple[NodeId, ...]:
        return tuple(self.disks)


class EmptyDisk(Disk):
    """The disk of a node that has never run, whatever its protocol."""

    def journal(self) -> list[Record]:
        return []


def with_protocol(scope: Scope, protocol: ExplorableProtocol) -> Scope:
    """Returns a scope with another protocol. Raises ValueError if it needs Raft or BFT."""
    special = ("changes", "snapshots", "snapshot_requests", "founders", "witnesses", "priorities")
    needs = [name for name in special if getattr(scope, name)]
    if any(disk not in (Disk(), EmptyDisk()) for disk in scope.disks.values()):
        needs.insert(0, "disks that are not empty")
    if needs:
        raise ValueError(f"scope {scope.name} is only for a built-in protocol, because it has {', '.join(needs)}")
    return replace(scope, disks=dict.fromkeys(scope.disks, EmptyDisk()), protocol=protocol)


def _alike(count: int, disk: Disk) -> dict[NodeId, Disk]:
    return {f"n{number}": disk for number in range(1, count + 1)}


_REPLACEMENT: Final = {2: ("n1", "n3", "n4 new", "n2 old"), 3: ("n1", "n3", "n4 joining", "n2 leaving"), 4: ("n1", "n3", "n4")}
"""The entries with which n4 replaces n2."""

SCOPES: Final = {
    scope.name: scope
    for scope in (
        Scope(
            "elections",
            "three servers with empty logs; two time-outs at any time, and nothing else goes wrong",
            _alike(3, Disk()),
            timeouts=2,
        ),
        Scope(
            "late-votes",
            "three servers; one has two time-outs and another has one, so a vote may arrive when its term is over",
            _alike(3, Disk()),
            timeouts={"n1": 2, "n3": 1},
        ),
        Scope(
            "restart-in-election",
            "three servers; two time-outs and one restart of any server, perhaps in the middle of a write",
            _alike(3, Disk()),
            timeouts=2,
            restarts=1,
        ),
        Scope(
            "slow-disk",
            "a new leader, one more election, and one restart; anything may happen while a server writes",
            _alike(3, Disk(1, (1,), "n1")),
            leader="n1",
            timeouts={"n2": 1},
            restarts=1,
            slow_disks=True,
        ),
        Scope(
            "figure-8",
            "the Raft paper's figure 8 (c), with three servers: a majority has an entry of an earlier term, which must not count "
            "as committed yet",
            {"n1": Disk(4, (1, 2, 4), "n1"), "n2": Disk(4, (1, 2), "n1"), "n3": Disk(3, (1, 3), "n3")},
            leader="n1",
            absent=("n3",),
            timeouts={"n1": 1, "n3": 1},
        ),
        Scope(
            "lent-entries",
            "a server with an older log has two time-outs; others send it what it lacks, or win an election themselves",
            {"n1": Disk(2, (1, 2), "n1"), "n2": Disk(2, (1,), "n1"), "n3": Disk(3, (1, 3), "n3")},
            timeouts={"n1": 1, "n2": 2},
        ),
        Scope(
            "lost-entries",
            "a damaged disk has lost a committed entry, and a server that never had it asks for votes",
            {"n1": Disk(2, (1, 2), "n1", committed=2), "n2": Disk(2, (1,), "n1", lost=(2, 2)), "n3": Disk(2, (1,))},
            timeouts={"n1": 1, "n2": 1, "n3": 1},
        ),
        Scope(
            "restart-after-damage",
            "a damaged disk has lost a committed entry, and the server restarts before it has the entry back",
            {"n1": Disk(2, (1, 2), "n1", committed=2), "n2": Disk(2, (1,), "n1", lost=(2, 2)), "n3": Disk(2, (1,))},
            timeouts={"n1": 0, "n2": 0, "n3": 1},
            restarts=1,
        ),
        Scope(
            "removal-and-election",
            "a leader removes both other members, while one of them becomes the leader",
            _alike(3, Disk(1, (1,), "n1")),
            leader="n1",
            timeouts={"n2": 1},
            changes=(("n1",),),
        ),
        Scope(
            "competing-changes",
            "two members are elected one after the other, and each removes the other one",
            _alike(2, Disk(1, (1,), "n1")),
            leader="n1",
            timeouts={"n2": 1},
            changes=(("n1",), ("n2",)),
        ),
        Scope(
            "snapshot-and-conflict",
            "a leader has dropped entries that a snapshot covers, and a follower has other entries in their place",
            {"n1": Disk(3, (1, 1, 3, 3), "n1", 3), "n2": Disk(3, (1, 1, 3), "n1", 3), "n3": Disk(2, (1, 2, 2, 2), "n3")},
            leader="n1",
            absent=("n3",),
            timeouts={"n1": 1, "n2": 1},
        ),
        Scope(
            "partial-repair",
            "a damaged disk has lost two committed entries, and a server that has only the first lends it and asks for votes",
            {"n1": Disk(2, (1, 2, 2), "n1", committed=3), "n2": Disk(2, (1,), "n1", lost=(2, 3)), "n3": Disk(2, (1, 2), "n1")},
            timeouts={"n2": 1, "n3": 1},
        ),
        Scope(
            "reads",
            "a client reads at a leader, while a new leader begins and another one replaces it",
            _alike(3, Disk(1, (1,), "n1")),
            leader="n1",
            timeouts={"n2": 1},
            reads=1,
        ),
        Scope(
            "reads-and-learner",
            "the same with a learner, and a voter that needs no other vote",
            _alike(3, Disk(1, (1,), "n1")),
            leader="n1",
            timeouts={"n2": 1},
            reads=1,
            founders=("n1", "n2 voter*2", "n3 learner"),
        ),
        Scope(
            "witness",
            "only the leader and a witness have the last entry; the third server must be able to take over",
            {"n1": Disk(2, (1, 2), "n1", committed=2), "n2": Disk(2, (1,), "n1"), "n3": Disk(2, (1, 2), "n1")},
            timeouts={"n2": 2, "n3": 1},
            restarts=1,
            witnesses=("n3",),
            electable=("n2",),
        ),
        Scope(
            "witness-and-new-member",
            "the leader is down; a witness is left, and a new member that has missed the entries that made it a voter",
            {"n3": Disk(1, (1, 1, 1, 1), "n1", committed=3, members=_REPLACEMENT), "n4": Disk(1, (1, 1), members=_REPLACEMENT)},
            timeouts={"n3": 2, "n4": 3},
            restarts=1,
            founders=("n1", "n2", "n3"),
            witnesses=("n3",),
            electable=("n4",),
        ),
        Scope(
            "handover",
            "a leader on battery power asks who could lead and hands over, while a client writes",
            _alike(3, Disk(1, (1,), "n1")),
            leader="n1",
            timeouts={"n1": 1},
            proposals=1,
            priorities={"n1": 0, "n2": 2},
            electable=("n2",),
        ),
        Scope(
            "lent-snapshot",
            "a server has asked for a snapshot to be elected, and was elected without it; the answer may come after its term",
            {"n1": Disk(1, (1, 1), "n1"), "n2": Disk(1, (1,), "n1"), "n3": Disk(1, (1,), "n1")},
            leader="n3",
            absent=("n1",),
            timeouts={"n1": 1},
            snapshot_requests=(("n3", "n1"),),
            snapshots=1,
        ),
        Scope(
            "equivocation",
            "the BFT protocol: one of four members is Byzantine, and proposes two blocks in a round; the others may give up this "
            "round and the next one, and then the Byzantine member leads again",
            dict.fromkeys(HONEST, Start()),
            timeouts=dict.fromkeys(HONEST, UNLIMITED),
            protocol=BFT,
        ),
    )
}

PLUGIN_SCOPES: Final = {
    scope.name: scope
    for scope in (
        SCOPES["elections"],
        SCOPES["late-votes"],
        Scope(
            "command-and-election",
            "three servers; a client writes at the first leader, while another server has a time-out",
            _alike(3, Disk()),
            timeouts={"n1": 1, "n2": 1},
            proposals=1,
        ),
        Scope("read-and-election", "the same with a read", _alike(3, Disk()), timeouts={"n1": 1, "n2": 1}, reads=1),
        SCOPES["restart-in-election"],
    )
}
"""The scopes in which a user's protocol is searched. They begin with empty disks."""
