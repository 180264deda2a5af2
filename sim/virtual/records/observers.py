"""How the parts of a simulated run reach the oracles without depending on them: lists of methods, by kind of event."""

from collections.abc import Sequence
from typing import Any, ClassVar

type Forgotten = tuple[str, int, int]
"""(leader, its term, index of the last entry that a node had acknowledged to it)."""


class Observer:
    """What a run knows of an oracle. Derive from `sim.virtual.oracles.oracle.Oracle`, which has the hooks."""

    name = "oracle"
    listens: ClassVar[tuple[type, ...]] = ()
    """Message classes for which `said` and `overheard` are called."""
    hears: ClassVar[tuple[type, ...]] = ()
    """Message classes for which `heard` is called."""

    def __init__(self, world: object) -> None:
        """Called once for each run, before its hosts and clients exist."""

    def message_classes(self) -> Sequence[type]:
        """Returns `listens`. An oracle overrides this if the classes depend on the run."""
        return self.listens

    def overrides(self, hook: str) -> bool:
        """Whether the oracle wants the method of this name to be called."""
        raise NotImplementedError


class Observers:
    """For each kind of event, the methods of oracles to call. A *hook* is a method that an oracle may override to be told of an
    event; `sim.virtual.oracles.oracle.Oracle` describes all hooks. The attribute with the name of a hook lists the methods that
    override it. So an event that no oracle needs costs nothing."""

    def __init__(self, oracles: Sequence[Observer] = ()) -> None:
        self.oracles = oracles
        self.formatted = _hooks(oracles, "formatted")
        self.restored = _hooks(oracles, "restored")
        self.forgot = _hooks(oracles, "forgot")
        self.recovered = _hooks(oracles, "recovered")
        self.lost = _hooks(oracles, "lost")
        self.recorded = _hooks(oracles, "recorded")
        self.written = _hooks(oracles, "written")
        self.synced = _hooks(oracles, "synced")
        self.went_down = _hooks(oracles, "went_down")
        self.crashed = _hooks(oracles, "crashed")
        self.changed = _hooks(oracles, "changed")
        self.overdue = _hooks(oracles, "overdue")
        self.turned = _hooks(oracles, "turned")
        self.acted = _hooks(oracles, "acted")
        self.applied = _hooks(oracles, "applied")
        self.entered = _hooks(oracles, "entered")
        self.executed = _hooks(oracles, "executed")
        self.submitted = _hooks(oracles, "submitted")
        self.event = _hooks(oracles, "event")
        self.signed = _hooks(oracles, "signed")
        self.replied = _hooks(oracles, "replied")
        self.queried = _hooks(oracles, "queried")
        self.sent_in_vain = _hooks(oracles, "sent_in_vain")
        self.invoked = _hooks(oracles, "invoked")
        self.returned = _hooks(oracles, "returned")
        self.finished = _hooks(oracles, "finished")
        self.said: dict[type, list[Any]] = {}
        """Message class -> hooks for messages sent by honest nodes."""
        self.overheard: dict[type, list[Any]] = {}
        """Message class -> hooks for messages sent by Byzantine nodes."""
        self.heard: dict[type, list[Any]] = {}
        """Message class -> hooks called after a node has handled such a message."""
        for oracle in oracles:
            for name, table, kinds in (
                ("said", self.said, oracle.message_classes()),
                ("overheard", self.overheard, oracle.message_classes()),
                ("heard", self.heard, oracle.hears),
            ):
                if oracle.overrides(name):
                    for kind in kinds:
                        table.setdefault(kind, []).append(getattr(oracle, name))

    def silence(self) -> None:
        """Call no hook any more, not even the remaining ones of the event that is being reported."""
        for hooks in (
            self.formatted, self.restored, self.recovered, self.lost, self.recorded, self.written, self.synced, self.went_down,
            self.crashed, self.changed, self.overdue, self.turned, self.applied, self.entered, self.event, self.replied,
            self.queried, self.sent_in_vain, self.invoked, self.returned, self.finished, self.forgot, self.signed, self.acted,
            self.executed, self.submitted,
        ):  # fmt: skip
            hooks.clear()
        for table in (self.said, self.overheard, self.heard):
            table.clear()


def _hooks(oracles: Sequence[Observer], name: str) -> list[Any]:
    """Returns the bound method `name` of every oracle that overrides it."""
    return [getattr(oracle, name) for oracle in oracles if oracle.overrides(name)]
