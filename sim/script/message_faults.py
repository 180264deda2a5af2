"""Faults of single messages between the nodes of a `VirtualCluster`. Real nodes talk over TCP, so only a simulation has them.

A message meets the faults when it is about to arrive, in the order in which they began. One that a fault has held, delayed or
copied goes on to the later faults.
"""

import copy
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from node.admin.errors import ClusterError
from sim.faults.shapes import Pair
from sim.script.message_choice import Choice, HeldMessage, HeldMessages
from sim.virtual.context import ActiveFault
from sim.virtual.drills.fault_log import FaultLog
from sim.virtual.net.network import Link
from sim.virtual.world import World

Kind = Literal["drop", "hold", "duplicate", "reorder"]

MAX_HELD: Final = 100_000
"""How many messages one fault can hold."""


@dataclass(slots=True, frozen=True)
class _Arrival:
    """`seen` is what a script gets. Its identity names the arrival, because equal messages are common."""

    link: Link
    seen: HeldMessage
    number: int

    @classmethod
    def of(cls, link: Link, message: Any, number: int) -> _Arrival:
        return cls(link, HeldMessage(link.source, link.dest, message), number)


@dataclass(slots=True, kw_only=True)
class MessageFault:
    """`share`: of the messages of `choice`. `delay_us`: the longest delay of a copy or of a reordered message."""

    kind: Kind
    pairs: list[Pair]
    choice: Choice
    share: float
    delay_us: int
    running: ActiveFault = field(init=False)
    held: dict[int, _Arrival] = field(default_factory=dict)
    """By the `id` of `_Arrival.seen`, oldest first."""


class MessageFaults:
    """The faults of messages, each under a label."""

    def __init__(self, simulation: World, log: FaultLog) -> None:
        self._simulation = simulation
        self._log = log
        self.active: dict[str, MessageFault] = {}
        self.released = 0
        """How many messages have been released so far."""
        self.report: Callable[[Exception], None]
        """Tells the script of its own mistake. An exception in the middle of an event would end the whole simulation."""

    def begin(self, label: str, fault: MessageFault) -> None:
        fault.running = ActiveFault(self._simulation, self._log.begin(fault.kind, {"links": label}))
        self.active[label] = fault
        for pair in fault.pairs:
            self._simulation.network.links[pair].intercept = self._intercept

    def heal(self, label: str) -> dict[str, int]:
        """End a fault, and deliver what it holds. Returns the counts of its effects."""
        fault = self.active[label]
        self.release([arrival.seen for arrival in fault.held.values()])
        del self.active[label]
        effects = fault.running.effects
        self._log.end(fault.running.fault, effects.total())
        return {f"{what}_messages": count for what, count in effects.items()}

    def held(self, holds: Sequence[MessageFault], choice: Choice) -> HeldMessages:
        """Returns the chosen ones of the messages that these faults hold, oldest first within each fault."""
        chosen = [arrival.seen for hold in holds for arrival in hold.held.values() if choice.chooses(*arrival.seen)]
        by_class = choice.by_class or all(hold.choice.by_class for hold in holds)
        return HeldMessages(chosen, folds=not by_class)

    def release(self, messages: Sequence[HeldMessage]) -> None:
        """Deliver held messages in this order. Raises ClusterError, and delivers none, if one is not held."""
        for fault, arrival in self._take(messages):
            self._pass_on_later(arrival, fault, delay_us=0)
            self.released += 1

    def discard(self, messages: Sequence[HeldMessage]) -> None:
        """Like `release`, but lose the messages."""
        for fault, arrival in self._take(messages):
            arrival.link.refuse(arrival.seen.message, arrival.number, fault.running)

    def _take(self, messages: Sequence[HeldMessage]) -> list[tuple[MessageFault, _Arrival]]:
        holders = {}
        for message in messages:
            holder = next((fault for fault in self.active.values() if id(message) in fault.held), None)
            if holder is None:
                raise ClusterError(f"{message!r} is not held: it has been released or dropped already, or its hold has ended")
            holders[id(message)] = holder
        return [(holder, holder.held.pop(key)) for key, holder in holders.items()]

    def _intercept(self, link: Link, message: Any, number: int) -> None:
        self._pass_on(_Arrival.of(link, message, number), after=0)

    def _pass_on_later(self, arrival: _Arrival, fault: MessageFault, delay_us: int) -> None:
        self._simulation.timeline.after(delay_us, lambda _: self._pass_on(arrival, after=fault.running.fault.number))

    def _pass_on(self, arrival: _Arrival, after: int) -> None:
        """Deliver a message, unless a fault with a higher number than `after` takes it."""
        for fault in self.active.values():
            if fault.running.fault.number > after and self._affects(fault, arrival):
                self._apply(fault, arrival)
                return
        arrival.link.admit(arrival.seen.message, arrival.number)

    def _affects(self, fault: MessageFault, arrival: _Arrival) -> bool:
        sender, receiver, message = arrival.seen
        if arrival.link.cuts or (sender, receiver) not in fault.pairs:
            return False
        try:
            if not fault.choice.chooses(sender, receiver, message):
                return False
        except Exception as error:
            error.add_note(f"{fault.kind}() called `when` with a {type(message).__name__} from {sender} to {receiver}.")
            self.report(error)
            return False
        return fault.running.rng.random() < fault.share

    def _apply(self, fault: MessageFault, arrival: _Arrival) -> None:
        running, message = fault.running, arrival.seen.message
        if fault.kind == "drop":
            arrival.link.refuse(message, arrival.number, running)
        elif fault.kind == "reorder":
            running.took_effect("reordered")
            self._pass_on_later(arrival, fault, running.rng.randint(0, fault.delay_us))
        elif fault.kind == "duplicate":
            running.took_effect("duplicated")
            again = _Arrival.of(arrival.link, copy.deepcopy(message), arrival.number)  # a receiver may change what it gets
            self._pass_on_later(again, fault, running.rng.randint(0, fault.delay_us))
            self._pass_on(arrival, after=running.fault.number)
        elif len(fault.held) < MAX_HELD:
            running.took_effect("held")
            fault.held[id(arrival.seen)] = arrival
        else:
            arrival.link.refuse(message, arrival.number, running)
            self.report(ClusterError(f"hold() has reached its limit of {MAX_HELD:,} messages; release() them, or use drop()"))
