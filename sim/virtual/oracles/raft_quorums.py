"""Which nodes form a quorum of a Raft cluster, for the oracles. This does not use the
protocol's own code, which may be wrong."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgpack

from consensus.core import ENTRY_HEADER_SIZE
from sim.virtual.plan import Plan

KIND: Final = ENTRY_HEADER_SIZE - 1
"""Position of the kind in an encoded log entry."""

type Voters = tuple[frozenset[tuple[str, int]], frozenset[tuple[str, int]]]
"""The old and the new voters, each with the number of its votes. Both are the same, except during a change of the members."""


def voters_of(members: Iterable[str]) -> Voters:
    """Returns the voters of a membership. Each member is a text such as `n1`, `n1 voter*2` or `n4 joining 10.0.0.4:7101 B`: name,
    stage with the number of votes, address and power domain (`consensus.raft.membership`)."""
    old, new = set[tuple[str, int]](), set[tuple[str, int]]()
    for member in members:
        name, _, rest = member.partition(" ")
        stage, _, votes = rest.partition(" ")[0].partition("*")
        voter = name, int(votes or 1)
        if stage in ("", "voter", "old", "leaving"):
            old.add(voter)
        if stage in ("", "voter", "old", "joining"):
            new.add(voter)
    return frozenset(old), frozenset(new)


def voters_in(entry: bytes) -> Voters:
    """Returns the voters that an encoded log entry of the kind MEMBERS names."""
    return voters_of(msgpack.unpackb(entry[ENTRY_HEADER_SIZE:]))


def is_quorum(voters: Voters, agreeing: Sequence[str]) -> bool:
    """Whether these nodes have a majority of the old and a majority of the new votes."""
    old, new = voters
    balance = 0
    for name, votes in old:
        balance += votes if name in agreeing else -votes
    if balance <= 0:
        return False
    return new == old or is_quorum((new, new), agreeing)


def names_of(voters: Voters) -> list[str]:
    """Returns the names of the old and the new voters, sorted."""
    return sorted({name for group in voters for name, _ in group})


def can_commit(voters: Voters, nodes: Sequence[str], plan: Plan) -> bool:
    """Whether an entry on the disks of these nodes may be committed: they are a quorum, in as many power domains as the plan
    demands, or else in all that have voters."""
    needed = plan.timing.get("commit_domains", 1)
    if needed > 1:
        domains = {
            name: plan.domains[(int(name[1:]) - 1) % len(plan.domains)].rpartition("/")[0] or name for name in names_of(voters)
        }
        if len({domain for name, domain in domains.items() if name in nodes}) < min(needed, len({*domains.values()})):
            return False
    return is_quorum(voters, nodes)


def can_work(voters: Voters, nodes: Sequence[str], plan: Plan) -> bool:
    """Whether these nodes need no other one to write: they can commit, and one of them can lead."""
    witnesses = plan.witness_names
    return can_commit(voters, nodes, plan) and any(name in nodes and name not in witnesses for name in names_of(voters))
