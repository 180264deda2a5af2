"""Lists which oracles want to be told of which events of a simulated run. Oracles are the checks that watch a run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sim.virtual.oracles.oracle import Oracle, hooks


class Observers:
    """For each kind of event, the methods of oracles to call. A *hook* is a method that an oracle may override to be told of an
    event; `sim.virtual.oracles.oracle.Oracle` describes all hooks. The attribute with the name of a hook lists the methods that
    override it. So an event that no oracle needs costs nothing."""

    def __init__(self, oracles: Sequence[Oracle]) -> None:
        self.oracles = oracles
        self.formatted = hooks(oracles, "formatted")
        self.restored = hooks(oracles, "restored")
        self.recovered = hooks(oracles, "recovered")
        self.lost = hooks(oracles, "lost")
        self.recorded = hooks(oracles, "recorded")
        self.written = hooks(oracles, "written")
        self.synced = hooks(oracles, "synced")
        self.went_down = hooks(oracles, "went_down")
        self.crashed = hooks(oracles, "crashed")
        self.changed = hooks(oracles, "changed")
        self.overdue = hooks(oracles, "overdue")
        self.turned = hooks(oracles, "turned")
        self.applied = hooks(oracles, "applied")
        self.entered = hooks(oracles, "entered")
        self.event = hooks(oracles, "event")
        self.replied = hooks(oracles, "replied")
        self.queried = hooks(oracles, "queried")
        self.sent_in_vain = hooks(oracles, "sent_in_vain")
        self.invoked = hooks(oracles, "invoked")
        self.returned = hooks(oracles, "returned")
        self.finished = hooks(oracles, "finished")
        self.said: dict[type, list[Any]] = {}
        """Message class -> hooks for messages sent by honest nodes."""
        self.overheard: dict[type, list[Any]] = {}
        """Message class -> hooks for messages sent by Byzantine nodes."""
        self.heard: dict[type, list[Any]] = {}
        """Message class -> hooks called after a node has handled such a message."""
        for oracle in oracles:
            for kind in oracle.listens:
                self.said.setdefault(kind, []).append(oracle.said)
                if type(oracle).overheard is not Oracle.overheard:
                    self.overheard.setdefault(kind, []).append(oracle.overheard)
            for kind in oracle.hears:
                self.heard.setdefault(kind, []).append(oracle.heard)
