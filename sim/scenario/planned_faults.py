"""The table [[faults]] of a scenario (the description of an experiment): faults of network links and of processes, and the checks
of their keys."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from consensus.quorum import majority
from sim.faults import shapes
from sim.faults.shapes import Setting
from sim.typed_table import ScenarioError, shown, suggest

if TYPE_CHECKING:
    from sim.scenario.scenario import Scenario

ON_LINKS: Final = ("partition", "delay", "rate")
"""Faults of links, which are the network connections between nodes."""
ON_DISKS: Final = ("hang", "damage", "erase")
"""Faults of a node's disk."""
ON_NODES: Final = ("pause", "kill", "throttle", "upgrade", *ON_DISKS)
"""Faults of one node: of its process or of its disk."""
BY_CLIENTS: Final = ("hostile", "busy")
"""Additional load from another program. The nodes and the network work as usual."""
MEMBERS: Final = "members"
"""Not a fault: an operator changes the members of the cluster."""
KINDS: Final = (*ON_LINKS, *ON_NODES, *BY_CLIENTS, MEMBERS)
OUTSIDE: Final = "outside"
"""In a direction such as `outside>n3`: every process that is not a node of the cluster, such as a client."""


@dataclass(slots=True, frozen=True)
class FaultPlan:
    """Table [[faults]]: one fault of links, a process or a disk. It can also be additional load, or a change of the members. The
    power stays on."""

    at_s: float
    """When the fault begins, in seconds after the load began."""
    for_s: float
    """How long it lasts, in seconds."""
    kind: str
    """Faults of links: `partition`, `delay`, `rate`. Faults of a process: `pause`, `kill`, `throttle`, `upgrade` (an orderly
    restart, perhaps with another version). Faults of a disk: `hang` (no write becomes durable), `damage` (a byte of the journal
    changes while the node is down), `erase` (all files are deleted, and the node never returns). `hostile`: an additional client
    with a valid TLS certificate attacks the cluster. `busy`: a program uses as much processor time as that client did, for
    comparison. `members`: an operator changes the members of the cluster."""
    shape: str = ""
    """Faults of links only: a rule that selects links, such as `bridge`, optionally with a direction, as in `bridge:out`.
    `sim.faults.shapes` has all rules. Without `shape` and `pairs`, the fault affects all links between nodes; a partition needs
    one of the two."""
    pairs: tuple[str, ...] = ()
    """Affected directions (sender>receiver), given instead of a shape, for example `n1>n2`, `outside>n3` or `leader>outside`."""
    node: str = ""
    """Faults of a process or a disk only: a node's name, `leader`, `any` (a member that has power and its files) or `follower`
    (the same, but not the leader)."""
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    """Delays only: upper limit of a random additional delay, drawn for each piece of data."""
    kbytes_per_s: float = 0.0
    """Rates only: thousands of bytes per second in each direction."""
    members: tuple[str, ...] = ()
    """Only with `members`: the nodes that will be the members of the cluster."""
    share: float = 0.0
    """Throttling only: the share of processor time that the process loses."""
    progress: bool = True
    """Whether the run fails if writes stop during the fault. Only checked for faults that leave a connected majority."""

    @property
    def what(self) -> str:
        """A short description of the affected links or process."""
        if self.kind in BY_CLIENTS:
            return "client" if self.kind == "hostile" else "program"
        return self.shape or ", ".join(self.pairs) or ", ".join(self.members) or self.node or "all links"

    @property
    def quorum(self) -> bool:
        """Whether a connected majority remains in a cluster with an odd number of nodes, at least 3, whichever nodes or links are
        chosen at random. False for `pairs` and for rates, whose effect is not computed."""
        if self.kind == "rate" or self.pairs:
            return False
        return self.kind != "partition" or shapes.parse(self.shape)[0].quorum

    def leaves_quorum(self, scenario: Scenario) -> bool:
        """Whether a connected quorum remains in the cluster of `scenario`. For Raft, one node must be able to communicate with a
        majority. With BFT (Byzantine fault tolerance), the quorum must consist of honest nodes that receive each other's
        messages."""
        if not self.quorum or self.kind in (*BY_CLIENTS, MEMBERS):
            return self.quorum
        nodes, committee = scenario.cluster.node_names, scenario.cluster.committee
        changes = [fault.members for fault in scenario.faults if fault.kind == MEMBERS and fault.at_s < self.at_s]
        members = changes[-1] if changes else nodes[: scenario.cluster.founders or None]
        quorum = majority(members) if committee is None else committee.quorum
        liars = [liar.node for liar in scenario.liars]
        honest = [name for name in members if name not in liars]
        if self.kind in ON_NODES:
            return len(honest) - 1 >= quorum
        cut = self.shape if self.kind == "partition" else ""
        setting = Setting(nodes, None, scenario.cluster.domain_of)  # a shape refers to all nodes, not only to the members
        if committee is None:
            return shapes.smallest_reach(cut, setting, members) >= quorum
        return shapes.smallest_connected_group(cut, setting, honest) >= quorum


_KINDS_WITH: Final = {
    "shape": ON_LINKS,
    "pairs": ON_LINKS,
    "node": ON_NODES,
    "delay_ms": ("delay",),
    "jitter_ms": ("delay",),
    "kbytes_per_s": ("rate",),
    "share": ("throttle",),
    "members": (MEMBERS,),
}
"""Optional key -> the kinds of fault that may have it."""


def check_faults(scenario: Scenario, where: str) -> None:
    """Check all faults of a scenario. Raises ScenarioError."""
    for place, fault in enumerate(scenario.faults, 1):
        check_fault(fault, scenario, f"{where}: [[faults]] number {place}")
        _check_length(fault, scenario, f"{where}: [[faults]] number {place}")
    _check_order(scenario.faults, where)


def check_fault(fault: FaultPlan, scenario: Scenario, where: str) -> None:
    """Check that the keys of a fault fit together, and that it names only nodes of the scenario. Raises ScenarioError."""
    if fault.kind not in KINDS:
        raise ScenarioError(f"{where}: unknown kind {shown(fault.kind)}; {suggest(fault.kind, KINDS)}")
    for key, kinds in _KINDS_WITH.items():
        if getattr(fault, key) and fault.kind not in kinds:
            raise ScenarioError(f"{where}: {key} is only for {', '.join(kinds)}, not for {fault.kind}")
    if fault.kind == "throttle" and fault.share < 0.01:
        raise ScenarioError(f"{where}: throttle needs a share from 0.01 to 0.95")
    if fault.kind == MEMBERS:
        names = scenario.cluster.node_names
        if scenario.cluster.protocol != "raft" or not fault.members or not set(fault.members) <= set(names):
            raise ScenarioError(f"{where}: members must name some of {', '.join(names)}, and needs the protocol raft")
        return
    if fault.kind in ON_NODES:
        nodes = scenario.cluster.node_names
        known = ["leader", *(["follower"] if len(nodes) > 1 else []), "any", *nodes]
        if fault.node not in known:
            raise ScenarioError(f"{where}: node must be one of {', '.join(known)}, not {shown(fault.node)}")
        if fault.kind in ("damage", "erase") and scenario.cluster.protocol != "raft":
            raise ScenarioError(
                f"{where}: {fault.kind} needs the protocol raft; with others, a node that has lost data cannot start again"
            )
        return
    if fault.kind == "busy" and not any(other.kind == "hostile" for other in scenario.faults[: scenario.faults.index(fault)]):
        raise ScenarioError(
            f"{where}: busy must come after a fault of kind hostile, because it uses as much processor time as that one"
        )
    if fault.shape and fault.pairs:
        raise ScenarioError(f"{where}: give shape or pairs, not both")
    if fault.kind == "partition" and not (fault.shape or fault.pairs):
        raise ScenarioError(f"{where}: a partition needs a shape ({', '.join(shapes.names())}) or pairs")
    if fault.kind == "delay" and not fault.delay_ms + fault.jitter_ms:
        raise ScenarioError(f"{where}: a delay needs delay_ms or jitter_ms")
    if fault.kind == "rate" and fault.kbytes_per_s < 0.001:
        raise ScenarioError(f"{where}: a rate needs kbytes_per_s, at least 0.001")
    if fault.shape:
        try:
            shapes.parse(fault.shape)
        except shapes.ShapeError as error:
            raise ScenarioError(f"{where}: {error}") from None
    for pair in fault.pairs:
        ends = pair.split(">")
        known = [*scenario.cluster.node_names, "leader", OUTSIDE]
        if len(ends) != 2 or ends[0] == ends[1] or any(end not in known for end in ends):
            raise ScenarioError(
                f"{where}: {shown(pair)} is not a direction; write sender>receiver, with two of {', '.join(known)}"
            )


def _check_length(fault: FaultPlan, scenario: Scenario, where: str) -> None:
    if fault.progress and fault.leaves_quorum(scenario) and fault.for_s * 1000 <= scenario.require.max_progress_ms:
        raise ScenarioError(
            f"{where}: for_s must be longer than [require] max_progress_ms ({scenario.require.max_progress_ms:g} ms) to "
            "check progress during the fault; make it longer, or set progress = false"
        )


def _check_order(faults: tuple[FaultPlan, ...], where: str) -> None:
    times = [fault.at_s for fault in faults]
    if times != sorted(times):
        raise ScenarioError(f"{where}: [[faults]] must be sorted by at_s")
    until: dict[str, tuple[float, int]] = {}
    for place, fault in enumerate(faults, 1):
        # Groups are, for example, partitions or faults of processes. With two faults of one group at once, nobody could tell
        # which of them had an effect.
        group = fault.kind if fault.kind in ON_LINKS else "client" if fault.kind in BY_CLIENTS else "process"
        end, earlier = until.get(group, (0.0, 0))
        if fault.at_s < end:
            raise ScenarioError(
                f"{where}: [[faults]] number {place} begins at {fault.at_s:g} s, before number {earlier} ends at {end:g} s; "
                "two partitions, delays, rates, or faults of processes must not overlap"
            )
        until[group] = (fault.at_s + fault.for_s, place)
