"""What the exhaustive search must know of a protocol, besides its state machine (`consensus.core.Core`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.core import Core, NodeId, SnapshotMeta
from consensus.raft import RaftCore, Timing
from sim.explore.exhaust.canonical import NO_CHANCE


@dataclass(slots=True, frozen=True)
class Relayed:
    """What a Byzantine member can do. `messages`: all that it can send to the honest members now. `useless`: (sender, message) of
    further messages to it that would not change this. `violation`: the property that the messages to it violate, or an empty
    string."""

    messages: Sequence[Any]
    useless: Sequence[tuple[NodeId, Any]]
    violation: str


@dataclass(slots=True, frozen=True)
class Byzantine:
    """A member that may do anything. It is the network, too: the honest members get only what it sends to them."""

    name: NodeId
    relay: Callable[[Iterable[tuple[NodeId, Any]]], Relayed]
    """Takes (sender, message) of all messages to this member so far."""
    seen: Callable[[NodeId, Any], Any]
    """(receiver, message of an honest member) -> what this member needs of the message, or None if it needs nothing."""


def _snapshot(core: RaftCore, index: int) -> SnapshotMeta:
    return SnapshotMeta(index, core.state.log.term_at(index), b"chain", tuple(core.members_at(index)), b"root", 1)


@dataclass(slots=True, frozen=True)
class Explored:
    """A protocol whose runs can be explored."""

    name: str
    make: Callable[[NodeId, Sequence[NodeId]], Core]
    """Creates the core of a member."""
    reset: Callable[[Any, int], None]
    """(core, ticket) -> subtract `ticket` from all tickets (numbers of journal writes) in the core, and forget what makes no
    difference for the search. Otherwise, for example, states that differ only in how many writes came before would count as
    different."""
    leads: Callable[[Any], bool]
    """Returns whether a core is the leader of its term."""
    log: Callable[[Any], tuple[int, Sequence[bytes]]]
    """Returns (index before the first entry in memory, entries in memory)."""
    term: Callable[[Any], int] = lambda core: core.observe().term
    """Returns the term of a core, or always 0 if a term may have several leaders."""
    byzantine: Byzantine | None = None
    applied: Callable[[Any], int] = lambda core: 0
    """Returns the highest index of which a node may take a snapshot; always 0 if it takes none."""
    snapshot: Callable[[Any, int], SnapshotMeta] = _snapshot
    """(core, index) -> the description of such a snapshot."""
    alarm: Callable[[Any], str] = lambda core: ""
    """Returns the alarm that a core raises although no disk is ever rolled back in a search, or an empty string."""


def _make(node: NodeId, members: Sequence[NodeId]) -> Core:
    core: Core = RaftCore(node, members, NO_CHANCE, _TIMING)
    return core


def _reset(core: RaftCore, ticket: int) -> None:
    state = core.state
    state._durable_ticket = max(0, state._durable_ticket - ticket)
    state._vote_ticket = max(0, state._vote_ticket - ticket)
    for write in state._pending:
        write[0] -= ticket
    core.acknowledgements.of.clear()  # no disk is rolled back in a search
    core.reach.answered.clear()


def _alarm(core: RaftCore) -> str:
    if core.state.conflict_index:
        return f"an alarm: a leader contradicts the committed entry {core.state.conflict_index}"
    return f"an alarm: its disk has forgotten entry {core.state.rolled_back_from}" if core.state.rolled_back_from else ""


def _log(core: RaftCore) -> tuple[int, Sequence[bytes]]:
    log = core.state.log
    return log.base_index, log.slice(log.base_index + 1, log.last_index)


_TIMING: Final = Timing(retain_bytes=0)
RAFT: Final = Explored(
    "raft",
    _make,
    _reset,
    lambda core: core.leading is not None,
    _log,
    applied=lambda core: core.state.delivered_index,
    alarm=_alarm,
)
