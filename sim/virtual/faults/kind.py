"""`Kind`: the definition of one kind of fault.

The main part of a kind is a generator function `course(world, running)`. `world` is the simulated cluster, `running` the active
fault. The function injects the fault, yields how many microseconds to wait before it continues, and undoes everything in a
`finally` block when its time is over. Each time the fault has a real effect, it calls `running.took_effect(what)`. If no fault of
a run has any effect, the run proves nothing.

Parameters are plain JSON values. `draw` chooses them in advance, so that a schedule can be saved and edited. For random choices
while the fault runs, use `running.rng`, the fault's own random number generator.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from consensus.core import NEVER
from sim.faults.catalogue import IN_PLANS
from sim.faults.fault import Params, Topology
from sim.faults.rules import Rules
from sim.virtual.context import ActiveFault, Course

UNTIL_THE_END: Final = NEVER
"""A course yields this to wait until the fault's time is over."""


@dataclass(slots=True, frozen=True)
class Kind:
    """A kind of fault in the simulator. `course`, `draw`: see the module docstring. The other fields are those of
    `sim.faults.catalogue.Entry`, but if `params` is None, the parameters are not checked."""

    name: str
    title: str
    course: Callable[[Any, ActiveFault], Course]
    """Called with a `World`. The function may declare this parameter as `World` or, like the built-in ones, as `BaseWorld`."""
    draw: Callable[[Random, Topology], Params]
    variants: tuple[str, ...] = ()
    damages: bool = False
    lies: bool = False
    params: Rules | None = None


def built_in(name: str, course: Callable[[Any, ActiveFault], Course], draw: Callable[[Random, Topology], Params]) -> Kind:
    """Returns the kind for an entry of `sim.faults.catalogue`."""
    entry = IN_PLANS[name]
    return Kind(
        name=name,
        title=entry.title,
        course=course,
        draw=draw,
        variants=entry.variants,
        damages=entry.damages,
        lies=entry.lies,
        params=entry.params,
    )
