"""Lists every fault that a campaign (simulated runs of many seeds) may draw, and every mark that it can reach.

Faults are identified by the label under which their effects are counted: the kind, with its variant if it has one. A mark is a
call `sometimes("...")` that counts how often a rare branch is taken (`consensus.marks`).
"""

from __future__ import annotations

from functools import cache
from typing import Final

from sim.explore import coverage_marks
from sim.explore.swarm import Options, drawable
from sim.faults.fault import Fault, label
from sim.virtual.faults import catalogue


def without_direction(name: str) -> str:
    """Returns a label without the direction of a partition: `partition bridge:out` counts as `partition bridge`."""
    return name.partition(":")[0]


def counted_as(fault: Fault) -> str:
    """Returns the label under which a scheduled fault is counted."""
    return without_direction(label(fault))


def menu(options: Options) -> list[str]:
    """Returns every label that can be drawn with these options: a kind, or a kind with one of its variants."""
    labels: list[str] = []
    for name in drawable(options):
        variants = catalogue.KINDS[name].variants
        labels += [f"{name} {variant}" for variant in variants] or [name]
    return labels


OWN_PLACES: Final[dict[str, tuple[str, ...]]] = {
    "raft": ("consensus/raft/",),
    "bft": ("consensus/bft/", "node/state/signed_requests.py:", "node/requests/signed.py:"),
}
"""Protocol -> files whose marks only this protocol can reach."""
OWN_MARKS: Final[dict[str, tuple[str, ...]]] = {
    "raft": (
        # In Raft only, a leader's clock makes sessions (registrations of clients) expire, unsigned requests belong to a
        # connection, and a snapshot comes from a single source.
        "a leader proposes to forget an idle session",
        "an idle session expires",
        "a session expires that is gone already",
        "a session was used again before the log could expire it",
        "a request is refused and told who leads",
        "a request is refused: its numbers make no sense",
        "a command is refused: it is malformed or too long",
        "a session is opened and its asker is gone",
        "a snapshot is gone while it is fetched",
        "a digest is ignored: its mark was compared long ago",  # see node.replica.digests.ByzantineDigestWatch
    ),
    "bft": (
        "a checkpoint's snapshot is replaced by the next one before it is written",
        "a checkpoint's snapshot is written after another snapshot",
        "a member reports a second digest for one mark",
        "a request is refused: it must be signed and is not, or the other way round",
        "a session is opened again that is open, or under an old nonce",
        "a query is held for the entry that it is to be answered from",
        "a query was held for an entry that does not come",
        "a peer denies a snapshot that a quorum has",
        "a new file of the journal begins when a quorum has signed the snapshot",
    ),
}
"""Protocol -> marks that only this protocol can reach, in files that all protocols use."""


@cache
def all_places() -> dict[str, str]:
    """Returns mark -> place in the code, for all marks. The result is cached, so callers must not change it."""
    return coverage_marks.places()


@cache
def mark_places(protocol: str = "raft") -> dict[str, str]:
    """Returns mark -> place in the code, for all marks that this protocol can reach. For a plugin protocol, these are the marks
    that Raft can reach outside `consensus/raft/`. The result is cached, so callers must not change it."""
    elsewhere = tuple(place for name in OWN_PLACES if name != protocol for place in OWN_PLACES[name])
    similar = protocol if protocol in OWN_MARKS else "raft"
    excluded = {mark for name in OWN_MARKS if name != similar for mark in OWN_MARKS[name]}
    return {mark: place for mark, place in all_places().items() if mark not in excluded and not place.startswith(elsewhere)}
