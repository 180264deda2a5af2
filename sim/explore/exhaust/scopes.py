"""Scopes: what `ridethrough partition exhaust` can search completely. A scope is the first state of a small cluster, with limits
on what may happen after it. `SCOPES` has the built-in ones."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

from consensus.core import EntryKind, NodeId, Record, SnapshotMeta, encode_entry
from consensus.raft import records
from sim.explore.exhaust.bft_adversary import BFT, HONEST
from sim.explore.exhaust.bft_member import Start
from sim.explore.exhaust.protocol import RAFT, Explored

UNLIMITED: Final[Any] = inf
"""As the limit of something: it may happen any number of times."""


@dataclass(slots=True, frozen=True)
class Disk:
    """What a node's disk contains at the beginning. `log`: the term of each entry. `voted_for`: the node's vote in `term`.
    `snapshot`: the entries up to this index are only in a snapshot (0: there is none). `committed`: the node knows that the
    entries up to this index are committed. `lost`: (term, index) of the last entry that the log once had, if damage has destroyed
    the entries after `log`."""

    term: int = 0
    log: tuple[int, ...] = ()
    voted_for: NodeId | None = None
    snapshot: int = 0
    committed: int = 0
    lost: tuple[int, int] | None = None

    def journal(self) -> list[Record]:
        base = self.snapshot
        found = [records.hard_state(self.term, self.voted_for), records.base(base, self.log[base - 1] if base else 0)]
        for index, term in enumerate(self.log[base:], base + 1):
            found.append((records.ENTRY, encode_entry(index, term, EntryKind.BLOCK, b"x")))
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
    protocol: Explored = field(default=RAFT)

    @property
    def members(self) -> tuple[NodeId, ...]:
        return tuple(self.disks)


def _alike(count: int, disk: Disk) -> dict[NodeId, Disk]:
    return {f"n{number}": disk for number in range(1, count + 1)}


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
            "equivocation",
            "the BFT protocol: one of four members is Byzantine, and proposes two blocks in a round; the others may give up this "
            "round and the next one, and then the Byzantine member leads again",
            dict.fromkeys(HONEST, Start()),
            timeouts=dict.fromkeys(HONEST, UNLIMITED),
            protocol=BFT,
        ),
    )
}
