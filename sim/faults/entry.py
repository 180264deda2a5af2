"""The form of an entry in the catalogue of faults (`sim.faults.catalogue`): all that other modules may ask about a kind."""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Literal

from sim.faults.fault_keys import FaultKeys
from sim.faults.rules import Rules

Target = Literal["links", "process", "disk", "power", "clients", "members", "data"]

Trait = Literal[
    "ousts leader", "restarts nodes", "leaves late messages", "simulated clients only", "raft only", "changes the committee",
    "on request",
]  # fmt: skip
"""What campaigns of the simulator must know about a kind of fault:

- `ousts leader`: it can cut off a leader that keeps running.
- `restarts nodes`: nodes must recover from their disks afterwards.
- `leaves late messages`: a message may arrive up to the parameter `high` after the fault has ended.
- `simulated clients only`: a run with the project's own client cannot have it. Either it is written for simulated clients, or it
  affects single messages, whereas a connection of that client delivers every message once and in order, or breaks.
- `raft only`: it needs Raft, or for an operator's request a core that has the method.
- `changes the committee`: it needs a plan of the BFT log with `founders`.
- `on request`: it is drawn among the other faults of a schedule only if the user names it. Campaigns add it by rules of its own.
"""


@dataclass(slots=True, frozen=True)
class Slows:
    """The harm of a fault whose links or nodes go on working, but slowly."""

    added_us: Callable[[FaultKeys], float]
    """How much longer a round trip and a sync take together. `sim.drill.slow_quorum` derives its time limits from this."""
    _: KW_ONLY
    limits_capacity: bool
    """Whether the load may now be too much. If not, the fault only adds delay."""
    is_bounded: Callable[[FaultKeys], bool] = lambda keys: True
    """Whether `added_us` holds with these keys. If not, a quorum that has this fault need not make progress."""


@dataclass(slots=True, frozen=True)
class Need:
    """A condition on the keys of a fault, and the error message for a scenario that does not meet it."""

    is_met: Callable[[FaultKeys], object]
    message: str


@dataclass(slots=True, frozen=True)
class Drawn:
    """How `drill explore` draws a kind. Its times and its targets follow from the rest of the entry."""

    weight: int
    """How often it is drawn, compared with other kinds. Most have 1."""
    choices: Mapping[str, tuple[float, ...]] = field(default_factory=dict)
    """Key -> the values from which one is chosen, from the mildest to the strongest. Each must affect the usual loads."""


@dataclass(slots=True, frozen=True)
class NotDrawn:
    """`drill explore` never draws this kind."""

    because: str


@dataclass(slots=True, frozen=True)
class InScenarios:
    """A kind of fault as scenarios, drills and scripts know it."""

    name: str
    """Its `kind` in [[faults]] and in the records of a run. A file may also use the name of the entry."""
    target: Target
    """What it hits. A fault of links has the keys `shape` and `pairs`, and a fault of a process or a disk has the key `node`."""
    text: str
    """What a drill does, for the reference page."""
    _: KW_ONLY
    table: str = "faults"
    """Some faults have tables of their own, which have no `kind`."""
    keys: tuple[str, ...] = ()
    """The fields of `FaultKeys` that it may have."""
    needs: tuple[Need, ...] = ()
    """Only scenarios must meet these. A script's sweep may begin at zero, so its method decides what that means."""
    drawn: Drawn | NotDrawn
    any_program: bool = False
    """Whether it is also possible with another program (`--system`). A fault of links then also works with `--links
    namespaces`, which those drills use. If this is false, both refuse it."""
    never_overlaps: str = ""
    """The error message for two faults of this kind at once, if they must not overlap even on different targets."""

    # What it does to the cluster

    harm: Literal["cuts", "stops", "stalls", "none"] | Slows
    """What it means for a quorum. `cuts`: no data passes its links. `stops`: its nodes do not run. `stalls`: its nodes may run,
    but a quorum cannot count on them."""
    holds_up_syncs: bool = False
    """Whether it acts on syncs, and so has an effect only while the node gets writes."""
    restarts: bool = False
    """Whether it ends the process of its nodes."""
    lasts: bool = False
    """Whether it changes a node for good, so that it also matters for a node that becomes a member only later."""
    destroys: Literal["", "some data", "all data"] = ""

    # How it is shown

    shown: str = ""
    """What the dashboard says when it begins. It may contain `{links}`, or else `{node}` and the fault's keys."""
    shown_at_end: str = ""
    """The same for the end of a fault of a running node."""
    state: str = ""
    """For a fault of a running node, what completes error messages such as "node n1 is already paused"."""
    end_event: str = ""
    """The event at the end of a fault of a running node, if it is not `un` and the name."""
    counted_as: str = ""
    """The key under which the record of a fault of nodes counts its time, if it is not the name and `_us`."""
    why_no_effect: str = ""
    """The code in `sim.check.reasons` for a fault that had no effect, if that does not follow from its target."""

    @property
    def hits_links(self) -> bool:
        return self.target == "links"

    @property
    def hits_nodes(self) -> bool:
        return self.target in ("process", "disk")

    @property
    def hits_running_node(self) -> bool:
        """Whether a world can begin and end it on a node whose process lives on (`sim.faults.node_faults`)."""
        return self.hits_nodes and not self.restarts

    @property
    def slows(self) -> Slows | None:
        return self.harm if isinstance(self.harm, Slows) else None

    @property
    def slows_nodes(self) -> bool:
        return self.hits_nodes and self.slows is not None

    @property
    def can_force_failover(self) -> bool:
        """Whether it can take the leader away for any length of time, and leave it unharmed."""
        return self.table == "faults" and self.harm in ("cuts", "stops") and not self.destroys

    @property
    def all_keys(self) -> tuple[str, ...]:
        """The keys of [[faults]] that it may have, besides those that every fault has."""
        keys: list[str] = []
        if self.hits_links:
            keys += ["shape", "pairs"]
        if self.hits_nodes and self.table == "faults":
            keys.append("node")
        if self.can_force_failover:
            keys.append("wait_for_failover_s")
        return (*keys, *self.keys)


@dataclass(slots=True, frozen=True)
class Entry:
    """One kind of fault. Except for `name`, `title` and `scenario`, its fields concern only the plans of the simulator."""

    name: str
    title: str
    """What happens, for lists and reports."""
    _: KW_ONLY
    scenario: InScenarios | None = None
    """None: scenarios and scripts cannot have this fault."""
    params: Rules | None = None
    """Its parameters in a plan. None: plans cannot have this fault."""
    variants: tuple[str, ...] = ()
    """Values of the parameter `variant` or `shape`. Effects are counted separately for each."""
    weight: int = 1
    """How often a campaign draws it, compared with other kinds. A kind with many variants needs more."""
    traits: tuple[Trait, ...] = ()
    damages: bool = False
    """Whether it may destroy a node's disk or state permanently."""
    lies: bool = False
    """Whether it makes a node Byzantine."""
    note: str = ""
    """What else a user should know about it in plans."""

    @property
    def other_name(self) -> str:
        """The name that scenarios have for it, if that is another one."""
        return self.scenario.name if self.scenario and self.scenario.name != self.name else ""
