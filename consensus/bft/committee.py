"""The committee: the members that vote on what is appended to the log, and how many of them are a quorum. Members that crash are
counted separately from Byzantine ones, which may do anything (Clement et al., "UpRight", SOSP 2009).
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from consensus.core import NodeId

MAX_MEMBERS: Final = 64
"""Maximum number of members. A certificate, which proves the votes of a quorum, contains up to one signature for each member, and
must stay short."""


class CommitteeError(ValueError):
    """The members or the numbers of tolerated faults are invalid, for example because there are too few members for these faults.
    The text gives the reason."""


@dataclass(slots=True, frozen=True)
class Committee:
    """The members, and the cluster's name. `epoch` is the number of this committee. A member's number is its position in
    `members`. Raises CommitteeError if there are too few members for the faults below, or if the members or numbers are invalid.

    Up to `stop` (u) members may fail. Up to `lie` (r) of these may be Byzantine; the others only crash. With u = r = f this
    takes n = 3f + 1 members. With r = 0 a quorum is a majority. `quorum` is what papers call "2f + 1", `honest` is "f + 1".

    Name the members' power `domains` to get the schedule of leaders in which domains take turns (`rotation`). A new cluster then
    begins with it, and a running one switches when all its members name the same domains (`switch`). For example:

        Committee.usual("shop", 1, ["a", "b", "c", "d"], domains=["north", "south", "east", "west"])
    """

    cluster: str
    epoch: int
    members: tuple[NodeId, ...]
    stop: int
    lie: int
    domains: tuple[str, ...] = ()
    """The power domain of each member, in the order of `members`. Empty: this member does not ask for the new schedule."""
    start_index: int = 0
    """The last log entry of the earlier committees (`lineage`)."""
    origin: bytes = b""
    """Hash of the checkpoint at that entry. Empty for the first committee."""
    quorum: int = field(init=False)
    """Size of a quorum (q): the smallest for which any two quorums share more members than may be Byzantine, 2q - n > r."""
    honest: int = field(init=False)
    """r + 1. Of this many members, at least one is honest."""

    def __post_init__(self) -> None:
        n, u, r = len(self.members), self.stop, self.lie
        if not self.members or len(set(self.members)) != n:
            raise CommitteeError(
                f"a committee needs at least one member, and all must be distinct; these are {list(self.members)}"
            )
        if n > MAX_MEMBERS:
            raise CommitteeError(f"a committee has at most {MAX_MEMBERS} members, not {n}")
        if self.domains and len(self.domains) != n:
            raise CommitteeError(f"{len(self.domains)} power domains for {n} members; name one for each member, or none")
        if not 0 <= r <= u:
            raise CommitteeError(f"{u} members may fail, so the number that may be Byzantine is between 0 and {u}, not {r}")
        quorum = (n + r) // 2 + 1
        if n - u < quorum:
            raise CommitteeError(
                f"too few members: {n}, of which {u} may fail, {r} of them Byzantine. When {u} have failed, {n - u} are left to "
                f"form a quorum. But two quorums of {n - u} share as few as {max(0, 2 * (n - u) - n)} members, and {r + 1} are "
                f"needed so that one of them is honest. It takes {2 * u + r + 1} members"
            )
        object.__setattr__(self, "quorum", quorum)
        object.__setattr__(self, "honest", r + 1)

    @classmethod
    def usual(
        cls, cluster: str, epoch: int, members: Sequence[NodeId], domains: Sequence[str] | Mapping[NodeId, str] = ()
    ) -> Committee:
        """Return a committee with u = r = f, for the largest f that satisfies n >= 3f + 1. `domains`: the power domain of each
        member, in the order of `members` or by name."""
        if isinstance(domains, Mapping):
            unplaced = [member for member in members if member not in domains]
            if unplaced:
                raise CommitteeError(f"no power domain for {', '.join(unplaced)}; name one for each member")
            in_order = tuple([domains[member] for member in members])
        else:
            in_order = tuple(domains)
        faults = (len(members) - 1) // 3
        return cls(cluster, epoch, tuple(members), faults, faults, in_order)

    def domain_numbers(self) -> tuple[int, ...]:
        """Return `domains` as blocks carry them: numbered from 0, in the order in which they first occur."""
        distinct = list(dict.fromkeys(self.domains))
        return tuple([distinct.index(domain) for domain in self.domains])

    def is_quorum(self, nodes: Iterable[NodeId]) -> bool:
        """Whether `nodes` contains a quorum of distinct members. Other nodes do not count."""
        return self.count(nodes) >= self.quorum

    def count(self, nodes: Iterable[NodeId]) -> int:
        """Return the number of distinct members in `nodes`."""
        distinct = set(nodes)
        return sum(member in distinct for member in self.members)


def committee_counts(nodes: int, stop: int | None, lie: int | None) -> tuple[int, int]:
    """Returns how many nodes of a BFT cluster may fail, and how many of those may be Byzantine. Without
    `stop`, (nodes - 1) / 3 may fail, rounded down. Without `lie`, all of those may be Byzantine, but at most (nodes - 1) / 3.
    Raises CommitteeError if no node would be left."""
    most = (nodes - 1) // 3
    stop = most if stop is None else stop
    if stop >= nodes:
        raise CommitteeError(
            f"{stop} of {nodes} nodes may stop: none would be left to order the log. Of {nodes}, {most} may fail if all "
            f"of those may be Byzantine, and {(nodes - 1) // 2} if none may"
        )
    return stop, min(most, stop) if lie is None else lie
