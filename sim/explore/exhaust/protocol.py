"""What the exhaustive search must know of a protocol besides its core, and how it compares the states of cores.

A core stores times, such as deadlines. In the search, a deadline may pass at any moment. So two states that differ only in times
behave alike, and `canonical` replaces every time in a core by NOW.
"""

import pickle
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from random import Random
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any, Final

from consensus.core import NEVER, Core, NodeId, SnapshotMeta
from consensus.raft import RaftCore, Timing
from node.io.config import plugins

NOW: Final = 1 << 50
"""The time of most inputs, in microseconds. No other numbers in a core are near this one, so times can be recognised."""
LATER: Final = NOW + (1 << 36)
"""The time of the other inputs. It is so long after NOW that a core no longer regards a message from NOW as recent."""

_NEAR: Final = 1 << 40
"""Numbers that differ from NOW by less than this are times."""
_ATOMS: Final = frozenset({int, str, bytes, bool, type(None), float})
_OPAQUE: Final = (FunctionType, MethodType, BuiltinMethodType, type, Random)
"""Values of these types are compared only by type. The value itself is the same in all states, or does not matter."""
_slots: Final[dict[type, tuple[str, ...]]] = {}


class NoChance(Random):
    """A random generator that always returns 0. A core uses random numbers only to spread its deadlines, and in the search
    deadlines pass in any order anyway."""

    def random(self) -> float:
        return 0.0

    def getrandbits(self, k: int, /) -> int:
        return 0

    def __reduce__(self) -> str:
        return "NO_CHANCE"  # pickle stores only this name


NO_CHANCE: Final = NoChance()


def canonical(value: Any) -> Any:
    """Return a hashable value that is the same for equal states. Also changes `value` itself: all times in it become NOW. Times
    are not recognised in tuples, sets and keys, so `value` must not have any there."""
    return _canonical(value, {})


def _canonical(value: Any, met: dict[int, int]) -> Any:
    """`met`: id() of each list, dict, set or object that occurred before -> its number. If it occurs again, the number stands for
    it."""
    kind = type(value)
    if kind in _ATOMS:
        return value
    if isinstance(value, tuple):
        return tuple([element if type(element) in _ATOMS else _canonical(element, met) for element in value])
    if isinstance(value, int):  # an enumeration
        return int(value)
    if isinstance(value, _OPAQUE):
        return kind.__name__
    if _is_frozen(value):
        return value
    if id(value) in met:
        return "again", met[id(value)]
    met[id(value)] = len(met)
    if isinstance(value, (set, frozenset)):
        return frozenset([_canonical(element, met) for element in value])
    if isinstance(value, (list, deque)):
        found = []
        for place, element in enumerate(value):
            if type(element) is int and _is_time(element):
                value[place] = element = NOW
            found.append(element if type(element) in _ATOMS else _canonical(element, met))
        return tuple(found)
    if isinstance(value, dict):
        pairs = []
        for key, element in value.items():
            if type(element) is int and _is_time(element):
                value[key] = element = NOW
            pairs.append((_canonical(key, met), element if type(element) in _ATOMS else _canonical(element, met)))
        return tuple(pairs) if kind is OrderedDict else frozenset(pairs)
    if not (hasattr(kind, "__slots__") or hasattr(value, "__dict__")):
        return pickle.dumps(value)  # its contents are not in attributes
    found = [kind.__name__]
    for name in attributes(value):
        element = getattr(value, name)
        if type(element) is int and _is_time(element):
            element = NOW
            object.__setattr__(value, name, NOW)
        found.append(element if type(element) in _ATOMS else _canonical(element, met))
    return tuple(found)


def _is_frozen(value: Any) -> bool:
    """Whether a value is an immutable dataclass with immutable fields. It is compared as it is, and has no times."""
    parameters = getattr(value, "__dataclass_params__", None)
    if parameters is None or not parameters.frozen:
        return False
    try:
        hash(value)
    except TypeError:
        return False
    return True


def _is_time(value: int) -> bool:
    """Whether a number is a time near NOW, or a large negative number, which a core uses for "has not happened yet"."""
    return NOW - _NEAR < value < NOW + _NEAR or value < _NEAR - NOW


def attributes(value: Any) -> Iterable[str]:
    kind = type(value)
    names = _slots.get(kind)
    if names is None:
        names = _slots[kind] = tuple(
            name for base in kind.__mro__ for name in getattr(base, "__slots__", ()) if not name.startswith("__")
        )
    own = getattr(value, "__dict__", None)
    return (*names, *sorted(own)) if own else names


@dataclass(slots=True, frozen=True)
class ByzantineMoves:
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
    relay: Callable[[Iterable[tuple[NodeId, Any]]], ByzantineMoves]
    """Takes (sender, message) of all messages to this member so far."""
    seen: Callable[[NodeId, Any], Any]
    """(receiver, message of an honest member) -> what this member needs of the message, or None if it needs nothing."""


def _snapshot(core: RaftCore, index: int) -> SnapshotMeta:
    return SnapshotMeta(index, core.state.log.term_at(index), b"chain", tuple(core.members_at(index)), b"root", 1)


@dataclass(slots=True, frozen=True, kw_only=True)
class ExplorableProtocol:
    """A protocol whose runs can be explored."""

    name: str
    make: Callable[[NodeId, Sequence[NodeId]], Core]
    """Creates the core of a member."""
    reset: Callable[[Any, int], None] | None = None
    """(core, ticket) -> subtract `ticket` from all tickets (numbers of journal writes) in the core, and forget what makes no
    difference for the search. Otherwise, for example, states that differ only in how many writes came before would count as
    different. None: tickets stay as they are."""
    leads: Callable[[Any], bool] = lambda core: core.observe().role == "leader"
    """Returns whether a core is the leader of its term."""
    log: Callable[[Any], tuple[int, Sequence[bytes]]] = lambda core: (NEVER, ())
    """Returns (index before the first entry in memory, entries in memory). By default the log is unknown, and a leader that lacks
    a committed entry is noticed only when a node applies another one in its place."""
    term: Callable[[Any], int] = lambda core: core.observe().term
    """Returns the term of a core, or always 0 if a term may have several leaders."""
    byzantine: Byzantine | None = None
    applied: Callable[[Any], int] = lambda core: 0
    """Returns the highest index of which a node may take a snapshot; always 0 if it takes none."""
    snapshot: Callable[[Any, int], SnapshotMeta] = _snapshot
    """(core, index) -> the description of such a snapshot."""
    alarm: Callable[[Any], str] = lambda core: ""
    """Returns the alarm that a core raises although no disk is ever rolled back in a search, or an empty string."""


def plugin(spec: str) -> ExplorableProtocol:
    """Returns a user's protocol `module:Class`, of which the search uses only `consensus.core.Core`. Raises PluginError."""
    make = plugins.protocol(spec).make
    return ExplorableProtocol(name=spec, make=lambda node, members: make(node, members, NO_CHANCE))


def _make(node: NodeId, members: Sequence[NodeId]) -> Core:
    return RaftCore(node, members, NO_CHANCE, _TIMING)


def _reset(core: RaftCore, ticket: int) -> None:
    state = core.state
    state._durable_ticket = max(0, state._durable_ticket - ticket)
    state._vote_ticket = max(0, state._vote_ticket - ticket)
    for write in state.unfinished_writes:
        write.ticket -= ticket

    core.survey.answered.clear()
    core.lending.loans.clear()  # they only space out repetitions in time, which stands still in a search
    core.disk_speed._finished_at = core.disk_speed._took = core.slowness.bandwidth.received_bytes = 0  # no probe is sent
    core.election.awaits_writes = False  # the time-outs are fixed in a search
    core.announcements.heard.clear()  # they only refuse votes, so no run is left out without them
    core.announcements.sent_at.clear()
    core.domains.current()  # it keeps its last result

    # These are the beginnings of waits. Time stands still in a search, so they must lie far back, or the waits would never end.
    core.eligibility.made_way_at = None
    core.transfer.backoff._paused_until = 0
    if core.transfer.search is not None:
        core.transfer.search._asked_at = core.transfer.search._surveyed_at = 0

    # What is left over from an earlier term makes no difference.
    core.resumption.forget_if_over()
    if core.leading is None:
        core.step_down.begin_term(NOW)
        core.announcements.begin_term(NOW)
    if core._offered[0] < state.term:
        core._offered = (0, 0)


def _alarm(core: RaftCore) -> str:
    if core.state.conflict_index:
        return f"an alarm: a leader contradicts the committed entry {core.state.conflict_index}"
    return f"an alarm: its disk has forgotten entry {core.rollback.rolled_back_from}" if core.rollback.rolled_back_from else ""


def _log(core: RaftCore) -> tuple[int, Sequence[bytes]]:
    log = core.state.log
    return log.base_index, log.slice(log.base_index + 1, log.last_index)


_TIMING: Final = Timing(retain_bytes=0)
RAFT: Final = ExplorableProtocol(
    name="raft",
    make=_make,
    reset=_reset,
    leads=lambda core: core.leading is not None,
    log=_log,
    applied=lambda core: core.state.delivered_index,
    alarm=_alarm,
)
