"""The types of `run.json`: what a drill records about its run, its power cuts and its faults. The checks decide from these.

docs/reference/run-folder.md describes the keys. Times are microseconds on the clock of the run's world. A key that an earlier
release did not write is `NotRequired`, so that its readers must allow for that.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NotRequired, TypedDict

from sim.faults.effects import DirectionCounts

REJOIN: Final = "rejoin"
"""See `NodeRecord.disk`."""

TOOK_EFFECT: Final = "bit"
"""The key of a fault's record that says whether the fault took effect. Stored runs have this spelling."""


class CutRecord(TypedDict):
    """A power cut. `sim.check.verdict.Cut` explains the keys."""

    domain: str
    at_us: int
    battery_us: NotRequired[int]
    leader_domain: bool
    between_write_and_fsync: bool
    unsynced_bytes_dropped: int | None
    torn: int
    nodes: list[str]
    restored_at_us: NotRequired[int]
    """Missing while the domain has no power."""


class MemoryGrowth(TypedDict):
    """How much more memory a node used during an attack, and how much it may use for its clients, in bytes."""

    more: int
    budget: int


class PoisonRecord(TypedDict):
    """The course of a fault of kind `poison`."""

    items: list[int]
    """The promoted items."""
    alarm: bool
    rollback_index: int | None
    refused: list[str]
    """Why commands of the operator were refused."""
    first: int
    """The position in the training data when the attack began."""
    last: int
    """The position after the rollback."""
    popular: NotRequired[Sequence[int | str]]
    """What a new visitor was recommended after the rollback."""


class _FaultKeys(TypedDict):
    number: int
    label: str
    kind: str
    what: str
    leader: str | None
    node: str | None
    """The affected node, if there is exactly one."""
    nodes: NotRequired[list[str]]
    """The affected nodes, if there are several."""
    no_target: NotRequired[str]
    """Why the fault found nothing to hit."""
    damaged: NotRequired[list[str]]
    """What was done to which files of another program."""
    pairs: list[str]
    """The affected directions, as `sender>receiver`."""
    progress: bool
    """Whether writes must continue during the fault."""
    bit: bool
    """Whether the fault took effect."""
    counts: dict[str, int]
    by_direction: list[DirectionCounts]
    stops: NotRequired[str]
    """Why a plugin protocol cannot make progress during the fault."""
    elections: NotRequired[int]
    """Kinds `hostile` and `busy`, if they went to their end: the number of new terms."""
    cpu_s: NotRequired[float]
    memory: NotRequired[dict[str, MemoryGrowth]]
    poison: NotRequired[PoisonRecord]


class OpenFaultRecord(_FaultKeys):
    """A fault while the drill runs."""

    at_us: int | None
    """None until it has begun."""
    until_us: int | None
    """None until it has ended."""


class FaultRecord(_FaultKeys):
    """A fault of a finished run."""

    at_us: int
    until_us: int


class FailoverRecord(TypedDict):
    """A cut or fault that has taken the leader of another program away, or was meant to."""

    label: str
    leader: str | None
    successor: str | None
    """The node that then led and acknowledged a write; None if there was no failover."""
    took_us: int | None
    """The time from the beginning of the cut or fault to that write."""
    lasted_us: int
    prolonged_us: int
    """The part of `lasted_us` that came after its planned end."""
    awaited: bool
    """Whether it has `wait_for_failover_s`."""
    required: bool
    """Whether it was meant to cause a failover, in a cluster with other nodes."""
    obstacle: str
    """Why no failover could be expected; else empty."""
    without: NotRequired[list[str]]
    """Only if the program does not say who leads: the nodes that were away. `successor` is then the first of the others that
    acknowledged a write."""


class NodeRecord(TypedDict):
    """A node at the end of the run."""

    domain: str
    data: str
    """Its data folder: absolute, or relative to the run's folder."""
    lies: NotRequired[str]
    """The strategy of a Byzantine node."""
    disk: NotRequired[str]
    """`damage` or `erase`, if a fault did that to its disk. For a BFT member, `REJOIN` in both cases."""
    member: NotRequired[bool]
    """False if it is no member."""


class ReadBackRecord(TypedDict):
    """A `sim.drill.systems.read_back.ReadBack`."""

    missing: list[str]
    complete: bool
    current: bool
    wrong: dict[str, str]
    refused_found: list[str]
    overwritten: NotRequired[dict[str, str]]
    error: str
    refuses: bool


class AgreementRecord(TypedDict):
    """A `sim.drill.systems.read_back.Agreement`."""

    obstacle: str
    in_touch: bool
    failures: list[str]
    late: list[str]
    adapter_bug: str
    rounds: int


class AdapterErrorRecord(TypedDict):
    """The exceptions of one type that one method of a `sim.systems.System` has raised."""

    method: str
    type: NotRequired[str]
    """The name of the exception's class."""
    example: str
    count: int
    nodes: list[str]
    returned: int
    """How many calls of this method succeeded."""
    bug: bool
    """Whether it is a programming error in the adapter, which no failure of a node explains."""
    refusal: bool
    """Whether it is `Refused`."""


class LoadRecord(TypedDict):
    """What the load adds to the record of the run."""

    writes_begun: int
    writes_unsettled: int
    interactions_sent: int
    read_back: NotRequired[dict[str, ReadBackRecord]]
    """By node; only in a drill of another program, like the following keys."""
    agreement: NotRequired[AgreementRecord]
    adapter_errors: NotRequired[list[AdapterErrorRecord]]


class SystemJson(TypedDict):
    """The other program that a drill has tested. `sim.systems.System` explains most fields."""

    name: str
    version: str
    settings: str
    promise: str
    durable: bool
    linearizable: bool
    no_loss: str
    """Why cuts dropped no unsynced data; empty if they did."""
    time_limits: list[str]
    """The keys of [require] about times that were checked."""
    reads_own_copy: NotRequired[bool]
    recovery_s: NotRequired[float | None]
    stale_reads_allowed: NotRequired[bool]
    """Whether `--allow-stale-reads` was given."""


class OraclesRecord(TypedDict):
    """The oracles that watched a simulated run."""

    names: list[str]
    violation: str
    """Empty if they found none."""


class _WorldKeys(TypedDict, total=False):
    # A local cluster
    cluster: str
    attached: bool
    other_version: bool
    # A simulated cluster
    real_s: float
    oracles: OraclesRecord
    messages: int
    dropped: int
    # Another program
    system: SystemJson
    failovers: list[FailoverRecord]


class WorldRecord(_WorldKeys, total=False):
    """What a kind of world adds to the record of the run."""

    protocol: str
    """Replaces that of the scenario."""
    surprises: list[str]
    """Are added to those that the drill has seen."""


class StateRecord(TypedDict):
    """What Ridethrough's nodes have reported about their replicated state. Empty in a drill of another program."""

    evidence: Mapping[str, Sequence[Mapping[str, object]]]
    """BFT: node -> the pairs of contradicting signed messages that it has reported."""
    limits: NotRequired[Mapping[str, Mapping[str, int]]]
    """Node -> the limits of its replicated state, and their `revision`."""
    digests: Mapping[str, Sequence[int | str]]
    """Node -> a log index, and the digest of its state at that index in hexadecimal digits."""
    attributes: NotRequired[Mapping[str, tuple[int, Mapping[str, str]]]]
    """For a `StateMachine`: node -> a log index, and the digest of each attribute at that index."""


class EarlyEndRecord(TypedDict, total=False):
    """When [steady] or [stop] ended the run, if they did."""

    ended_early_us: int


class RunRecord(LoadRecord, StateRecord, EarlyEndRecord, _WorldKeys):
    """The content of `run.json`."""

    format: NotRequired[int]
    version: NotRequired[str]
    scenario: str
    seed: int
    command: str
    begin_us: int
    load_begin_us: int
    load_end_us: int
    duration_s: float
    started_at: str
    cuts: list[CutRecord]
    faults: list[FaultRecord]
    nodes: dict[str, NodeRecord]
    unsteady: NotRequired[str]
    """Why [steady] ended the run before its first fault; empty if it did not."""
    stopped: NotRequired[str]
    """Why [stop] ended the run; empty if it did not."""
    settings: NotRequired[Mapping[str, object]]
    """The fields of the scenario."""
    data: NotRequired[str]
    """Where the training data came from."""
    links: str
    machine: str
    protocol: str
    caught_up: bool
    behind: list[str]
    surprises: list[str]


def nodes_of(fault: _FaultKeys) -> list[str]:
    """Return the nodes that a fault of a process or a disk has affected."""
    node = fault.get("node")
    return fault.get("nodes") or ([node] if node else [])


def close_fault(record: OpenFaultRecord, now_us: int) -> FaultRecord | None:
    """Return the final record of a fault, or None if it has not begun. One that is still active ends now."""
    if record["at_us"] is None:
        return None
    return {**record, "at_us": record["at_us"], "until_us": record["until_us"] or now_us}
