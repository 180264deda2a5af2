"""The committee (the nodes that vote on the log) and the keys of a simulated BFT run, and how many of its nodes may fail."""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final

from consensus.bft.committee import Committee
from consensus.bft.roster import Roster, RosterMember
from consensus.core import NodeId
from node.io.config.plugins import byzantine_budget_of
from sim.faults.byzantine.keys import Notary

CLUSTER: Final = "virtual"
EPOCH: Final = 1
ADDRESS: Final = "virtual:1"
"""Simulated nodes are found by their names, so all have the same address."""


def max_byzantine(nodes: int) -> int:
    """r = (n - 1) // 3, the number of Byzantine nodes that n nodes tolerate."""
    return (nodes - 1) // 3


def committee(members: Sequence[NodeId], tolerated: tuple[int, int] | None = None) -> Committee:
    """Returns the committee of a simulated run. `tolerated`: (how many members may fail, how many of these may be Byzantine);
    None: as many as this number of members allows. Raises consensus.bft.committee.CommitteeError."""
    stop, lie = tolerated or (byzantine_budget_of(len(members)), max_byzantine(len(members)))
    return Committee(CLUSTER, EPOCH, tuple(members), stop, lie)


def roster_of(
    epoch: int, members: Sequence[NodeId], keys: Notary, tolerated: tuple[int, int] | None = None,
    domains: Mapping[NodeId, str] = frozendict(),
) -> Roster:  # fmt: skip
    """Returns the roster of `committee(members, tolerated)`. As in a real cluster, the first one has only names and keys."""
    made, address = committee(members, tolerated), "" if epoch == EPOCH else ADDRESS
    listed = [RosterMember(name, keys.signer(name).public, domains.get(name, ""), address) for name in members]
    return Roster(epoch, tuple(listed), made.stop, made.lie)


@lru_cache(maxsize=8)
def notary(members: tuple[NodeId, ...], clients: int) -> Notary:
    """Returns all keys of a run with clients c1, c2 and so on. They depend only on the names of members and clients."""
    made = Notary(members)
    for number in range(1, clients + 1):
        made.client(f"c{number}")
    return made
