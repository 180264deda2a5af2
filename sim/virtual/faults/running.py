"""`Running`: a fault that is active in a simulated run, and the effects it has had so far."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator
from random import Random
from typing import TYPE_CHECKING

from sim.faults.fault import Fault, label

if TYPE_CHECKING:
    from sim.virtual.world import World

Course = Generator[int, None, None]
"""The generator of a running fault: it injects the fault, yields the microseconds to wait before it continues, and undoes
everything in a `finally` block. The simulated cluster closes it when the fault's time is over."""


class Running:
    """A fault of a run and its effects. `label`: the name under which the effects are counted."""

    def __init__(self, world: World, fault: Fault) -> None:
        self.world = world
        self.fault = fault
        self.label = label(fault)
        self.effects: Counter[str] = Counter()
        """Effect -> how often it happened."""
        self.course: Course | None = None
        """None before the fault begins and after it has ended."""

    @property
    def rng(self) -> Random:
        """The fault's own random number generator. Other faults do not influence what it draws."""
        return self.world.streams.of(f"fault/{self.fault.number}")

    def took_effect(self, what: str) -> None:
        """Record a real effect of the fault, such as a dropped message or lost bytes."""
        self.effects[what] += 1
        if self.world.trace is not None and self.effects[what] == 1:
            self.world.trace.tell(self.world.timeline.now, "bite", number=self.fault.number, what=what)

    def bite(self, what: str) -> None:
        """Another name of `took_effect`."""
        self.took_effect(what)

    @property
    def bites(self) -> Counter[str]:
        """Another name of `effects`."""
        return self.effects
