"""What the methods of `LocalCluster` and `VirtualCluster` return. The fields are the keys that the commands print with --json.
The supervisor answers with the same types. They cross its control socket as JSON.

Fields `..._at` and `at_us` are microseconds of CLOCK_MONOTONIC, like `time.monotonic_ns() // 1000`, or of virtual time.
"""

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Literal, Self, cast

from consensus.raft.membership import read_texts
from node.admin.awaited_members import explain_rejoining
from node.admin.due_switches import DueSwitch
from node.admin.results import JsonResult as JsonResult
from node.admin.results import LeaderMoved as LeaderMoved
from node.admin.results import ModelUsage
from node.replica.status import StatusFields, is_rejoining
from sim.faults.effects import DirectionCounts
from sim.local.process import ended
from sim.virtual.hosts.disk.unsynced_bytes import PowerLoss

Power = Literal["lit", "dark"]


class Phase(StrEnum):
    """State of a node's process, as the supervisor knows it."""

    STOPPED = "stopped"
    """There is no process: it was stopped on request, or has not been started yet."""
    STARTING = "starting"
    SERVING = "serving"
    PAUSED = "paused"
    """The process is suspended (SIGSTOP)."""
    EXITED = "exited"
    """The process ended, although nobody had asked the supervisor to stop it."""
    DARK = "dark"
    """The node's power domain has no power."""


# Starting and stopping


@dataclass(frozen=True)
class NodeAddress(JsonResult):
    """A node, its power domain, and the base URL of its HTTP interface."""

    node: str
    domain: str
    http: str
    lies: str | None
    """The strategy of a Byzantine node."""


@dataclass(frozen=True, kw_only=True)
class ClusterStarted(JsonResult):
    """The result of `up`."""

    folder: Path
    cluster: str
    """The cluster's id."""
    machine: str
    protocol: str
    made: bool
    """Whether the cluster is new."""
    supervisor: int
    """The supervisor's process id."""
    warnings: list[str]
    ended: dict[str, str]
    """Node -> how it ended, for the nodes that could not start."""
    nodes: list[NodeAddress]


@dataclass(frozen=True)
class ClusterStopped(JsonResult):
    """The result of `down`."""

    pids: list[int]
    """The processes of the nodes that were running."""
    killed: list[str]
    """The nodes that did not stop in time."""
    exit_codes: dict[str, int]


# Faults


@dataclass(frozen=True, kw_only=True)
class PowerCut(JsonResult):
    """The result of `cut`."""

    domain: str
    cut_at: int
    dead_at: int
    """When the last process had ended."""
    seed: int
    pids: dict[str, int]
    trap: bool
    held: list[str]
    """With `trap`: the nodes that were between a write and its fsync."""
    losses: dict[str, PowerLoss]
    """Node -> what its disk has lost."""
    relay_bytes_dropped: int


@dataclass(frozen=True)
class PowerRestored(JsonResult):
    """The result of `restore`."""

    domain: str
    restored_at: int
    dark_us: int
    """The longest time without power."""
    pids: dict[str, int]
    ready_at: dict[str, int | None]
    """Node -> when it began to serve. None: it does not yet."""
    ended: dict[str, str]
    """Node -> how it ended, for the nodes that could not start."""


@dataclass(frozen=True)
class BatterySwitched(JsonResult):
    """The result of `battery`."""

    at: int


@dataclass(frozen=True)
class SilenceResult(JsonResult):
    """The result of `silence`."""

    domain: str
    silenced_at: int


@dataclass(frozen=True)
class UnsilenceResult(JsonResult):
    """The result of `unsilence`."""

    domain: str
    unsilenced_at: int


@dataclass(frozen=True)
class LinksAffected(JsonResult):
    """The result of `partition` and of the other faults of links. `heal` takes it."""

    label: str
    laid_at: int
    pairs: list[tuple[str, str]]
    """The directions: (sender, receiver). Clients are called `outside`."""


@dataclass(frozen=True)
class NodesAffected(JsonResult):
    """The result of `pause` and of the other faults of nodes. `heal` takes it."""

    kind: str
    began_at: int
    nodes: list[str]


@dataclass(frozen=True)
class HealedFault(JsonResult):
    """A fault that `heal` has ended."""

    label: str
    healed_at: int
    dropped_bytes: int
    """Only real links count bytes."""
    counts: dict[str, int] = field(default_factory=dict)
    """What a fault of links has dropped and delayed: bytes on real links, and messages on simulated ones."""


@dataclass(frozen=True)
class ProcessExit(JsonResult):
    """How a node's process has ended."""

    code: int
    """The exit code, or minus the number of the signal."""
    at_us: int
    expected: bool
    """Whether the supervisor ended it."""
    tail: list[str]
    """The last lines of its log, if the end was not expected."""
    all_gone: bool
    """Whether its children have ended, too."""

    def describe(self) -> str:
        """Return the end of a sentence about the node, with the exit code and the last message."""
        return ended({"code": self.code, "tail": self.tail})


@dataclass(frozen=True)
class NodeKilled(JsonResult):
    """The result of `kill`."""

    node: str
    pid: int
    killed_at: int


@dataclass(frozen=True)
class NodeStopped(JsonResult):
    """The result of `stop`."""

    node: str
    killed: bool
    """Whether it did not stop in time."""
    exit: ProcessExit | None


@dataclass(frozen=True)
class NodeStarted(JsonResult):
    """The result of `start`."""

    node: str
    pid: int
    started_at: int
    ready_at: int | None
    """None: it does not serve yet."""


# Members


@dataclass(frozen=True)
class Members(JsonResult):
    """The members of a cluster."""

    leader: str | None
    members: list[str]
    """Each member's name, followed by its stage and address if there is more to say (`consensus.raft.membership.Member`)."""
    spare: int | None
    """How many more may fail before writes stop. None without a leader."""

    @property
    def names(self) -> list[str]:
        """The names of the members."""
        return list(read_texts(self.members).names)


@dataclass(frozen=True)
class MemberAdded(Members):
    """The members after `add`. `node` is the new one, or the last of several."""

    node: str


@dataclass(frozen=True)
class MemberRemoved(Members):
    """The members after `remove`. `removed` is the last node that it was given."""

    removed: str


@dataclass(frozen=True)
class MemberReplaced(MemberAdded):
    """The members after `replace`. If a BFT member has rejoined with its key, that is `node`, and `removed` is empty."""

    removed: str


# Status


@dataclass(frozen=True, kw_only=True)
class ReplicaStatus(JsonResult):
    """What a node says about itself. `node.replica.status.StatusFields` explains the fields."""

    role: str
    term: int
    leader: str | None
    commit_index: int
    applied_index: int
    last_index: int
    chain: str
    tier: str
    age_us: int | None
    quarantined: str | None
    witness: bool
    fields: Mapping[str, object] = field(repr=False)
    """All fields of the answer, including those that depend on the protocol and on the node's version."""

    @classmethod
    def read(cls, values: Mapping[str, Any]) -> Self:
        """Convert a node's answer."""
        named: dict[str, Any] = {item.name: values.get(item.name) for item in dataclasses.fields(cls)}
        named.update(witness=bool(named["witness"]), fields=values)
        return cls(**named)

    @property
    def rejoining(self) -> bool:
        """Whether this member's disk was lost or set back, and it does not vote yet."""
        return is_rejoining(self.fields)

    def as_json(self) -> dict[str, Any]:
        return dict(self.fields)


@dataclass(frozen=True, kw_only=True)
class NodeStatus(JsonResult):
    """A node's power, process and progress. The supervisor leaves out the fields from `http` to `lag`."""

    domain: str
    power: Power
    phase: Phase
    pid: int | None
    started_at: int | None
    ready_at: int | None
    cuts: int
    """Number of its power cuts since `up`."""
    last_exit: ProcessExit | None
    http: str = ""
    status: ReplicaStatus | None = None
    """None if it does not run or did not answer."""
    error: str | None = None
    """Why it did not answer although it runs."""
    lies: str | None = None
    """The strategy of a Byzantine node."""
    lies_told: dict[str, int] | None = None
    lag: int | None = None
    """Number of committed entries that it has not applied."""
    faults: list[str] = field(default_factory=list)
    """The faults of its process and its disk: `pause`, `throttle`, `hang` or `slow_disk`."""

    @property
    def reported(self) -> StatusFields | None:
        """The node's own answer, as plain data. None without an answer."""
        return None if self.status is None else cast(StatusFields, self.status.fields)

    @property
    def role(self) -> str | None:
        """Such as `leader` or `follower`. None without an answer."""
        return None if self.status is None else self.status.role

    @property
    def term(self) -> int:
        """Its term, or with BFT its round. 0 without an answer."""
        return 0 if self.status is None else self.status.term

    @property
    def commit_index(self) -> int:
        """The last log entry that it knows to be committed. 0 without an answer."""
        return 0 if self.status is None else self.status.commit_index

    @property
    def applied_index(self) -> int:
        """The last log entry that it has applied. 0 without an answer."""
        return 0 if self.status is None else self.status.applied_index

    def __str__(self) -> str:
        if self.status is not None:
            own = self.status
            role = "rejoining" if own.rejoining else own.role
            return f"{role} in term {own.term}, committed {own.commit_index}, applied {own.applied_index}"
        if self.phase is Phase.EXITED and self.last_exit is not None:
            return self.last_exit.describe()
        if self.power == "dark":
            return "no power"
        if self.error:
            return f"{self.phase}, but {self.error}"
        return str(self.phase)


@dataclass(frozen=True)
class DomainStatus(JsonResult):
    """A power domain."""

    power: Power
    since: int | None
    """When its power was cut."""
    silenced: bool
    nodes: list[str]


@dataclass(frozen=True)
class LinkFault(JsonResult):
    """An active fault of network links."""

    kind: str
    """`partition`, `delay`, `rate` or `loss`."""
    pairs: list[tuple[str, str]]


@dataclass(frozen=True)
class ClusterStatus(JsonResult):
    """The result of `status`. Its text has a line for each node. The supervisor leaves out `folder`, and what only the nodes
    can tell: `leader`, `alarms`, `model` and `due_switches`."""

    cluster: str
    machine: str
    started_at: int
    now: int
    domains: dict[str, DomainStatus]
    nodes: dict[str, NodeStatus]
    faults: dict[str, LinkFault]
    folder: Path = Path()
    leader: str | None = None
    """See `LocalCluster.leader`. None if there is none now."""
    links: list[dict[str, str | int]] | None = None
    """On request: the counts of each link (`sim.local.network.relay.LinkCounts`)."""
    alarms: dict[str, list[str]] = field(default_factory=dict)
    """Name of each alarm whose condition holds now -> the nodes that it is about."""
    model: ModelUsage | None = None
    """None with another machine than the ranking model, or if no node with a sound state answers."""
    due_switches: list[DueSwitch] = field(default_factory=list)
    """What an upgraded cluster of real nodes must still switch, to work as a new one does."""

    @property
    def needs_no_leader(self) -> bool:
        """Whether every node takes writes, and they do not even lead in turn, as with BFT."""
        answers = [node.status for node in self.nodes.values() if node.status is not None]
        facts = [one.fields.get("facts") for one in answers]
        lead_in_turn = any(isinstance(told, dict) and "leader" in told for told in facts)
        return bool(answers) and all(one.role == "replica" for one in answers) and not lead_in_turn

    def usable_domains(self) -> dict[str, bool]:
        """Return domain -> whether it has power and network."""
        return {name: domain.power == "lit" and not domain.silenced for name, domain in self.domains.items()}

    def as_json(self) -> dict[str, Any]:
        return {key: value for key, value in super().as_json().items() if key != "links" or value is not None}

    def __str__(self) -> str:
        lines = [f"leader: {self.leader or ('not needed' if self.needs_no_leader else 'none')}"]
        lines += [f"{name} (domain {node.domain}): {node}" for name, node in self.nodes.items()]
        lines += [f"domain {name} is silenced" for name, domain in self.domains.items() if domain.silenced]
        lines += [f"{fault.kind}: {', '.join(f'{a}>{b}' for a, b in fault.pairs)}" for fault in self.faults.values()]
        lines += [f"{kind}: {name}" for name, node in self.nodes.items() for kind in node.faults]
        lines += explain_rejoining({name: node.reported for name, node in self.nodes.items()}, has_leader=self.leader is not None)
        return "\n".join(lines)


# Further answers of the supervisor


@dataclass(frozen=True)
class NodePaused(JsonResult):
    """The answer to `pause`."""

    node: str
    pid: int
    paused_at: int


@dataclass(frozen=True)
class NodeResumed(JsonResult):
    """The answer to `resume`."""

    node: str
    resumed_at: int


@dataclass(frozen=True)
class NodeFaultSwitched(JsonResult):
    """The answer to `begin_on_node` and `end_on_node`."""

    node: str
    at: int


@dataclass(frozen=True)
class TimeTaken(JsonResult):
    """The answer to `throttled`."""

    node: str
    taken_us: int


@dataclass(frozen=True)
class DiskDamaged(JsonResult):
    """The answer to `damage`: where the bit was changed."""

    node: str
    file: str
    offset: int


@dataclass(frozen=True)
class DiskGivenUp(JsonResult):
    """The answer to `erase` and `declare_lost`."""

    node: str


@dataclass(frozen=True)
class LinkFaultBegun(JsonResult):
    """The answer to `begin_on_links`."""

    label: str
    laid_at: int


@dataclass(frozen=True)
class LinkFaultCounts(JsonResult):
    """What a fault on links has dropped and delayed (`sim.faults.effects.LinkEffects`)."""

    counts: dict[str, int]
    by_direction: list[DirectionCounts]


@dataclass(frozen=True)
class LinkFaultEnded(LinkFaultCounts):
    """The answer to `heal`."""

    label: str
    kind: str
    healed_at: int


@dataclass(frozen=True)
class FolderReloaded(JsonResult):
    """The answer to `reload`."""

    added: list[str]
    removed: list[str]
    ended: dict[str, str]
    """New node -> how it ended, if it could not start."""
