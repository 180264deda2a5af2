"""Records the faults of a drill or a script on virtual time, for reports, for oracles and for whoever watches the run."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from consensus.core import NEVER
from sim.faults.fault import Fault
from sim.virtual.world import World


class FaultLog:
    """The faults so far. Unlike those of a plan, they are not known before they begin."""

    def __init__(self, simulation: World) -> None:
        self._simulation = simulation
        self.schedule: list[Fault] = []
        """All faults so far, in order."""
        self.effects: dict[int, int] = {}
        """Number in `schedule` -> how often the fault had an effect."""
        self.note: Callable[..., None] = lambda event, **fields: None
        """Called with the name and the fields of each event that a drill may watch."""

    def begin(self, kind: str, params: dict[str, Any]) -> Fault:
        """Record that a fault begins now. Returns the record, which `end` needs."""
        world = self._simulation
        fault = Fault(len(self.schedule) + 1, kind, world.timeline.now, NEVER, params)
        self.schedule.append(fault)
        world.unplanned_faults[fault.number] = kind
        if world.trace is not None:
            text = " ".join(f"{key}={value}" for key, value in params.items())
            world.trace.tell(world.timeline.now, "fault", number=fault.number, name=kind, text=f"{kind} {text}")
        return fault

    def end(self, fault: Fault, effects: int) -> None:
        """Record that a fault ends now. `effects`: how often it had an effect."""
        world = self._simulation
        self.schedule[fault.number - 1] = replace(fault, until=world.timeline.now)
        self.effects[fault.number] = effects
        world.unplanned_faults.pop(fault.number, None)
        if world.trace is not None:
            world.trace.tell(world.timeline.now, "calm", number=fault.number)
