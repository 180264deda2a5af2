"""The subjects of a simulated run. Each is either built in or given by the user as `module:name`. So are the oracles."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import cache, partial
from pkgutil import resolve_name
from random import Random
from typing import TYPE_CHECKING, Any, Final, Protocol

from consensus.core import Core, CoreAbilities, NodeId
from consensus.seat import OnSign
from node.io.config import plugins
from node.io.config.plugins import MachineDescription, PluginError, ProtocolDescription
from node.kv import KvMachine, append, cas, get, put
from node.state.signed_requests import RequestCheck
from sim.faults.fault import Topology
from sim.faults.themes import Draw, Theme, Themes
from sim.virtual.determinism.streams import below
from sim.virtual.plan import Plan
from sim.virtual.records.observers import Observer

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


MAX_DRIFT: Final = 0.5
STOCK: Final = {
    "raft": "sim.virtual.stock.raft:RAFT",
    "bft": "sim.virtual.stock.bft:BFT",
    "ranking": "sim.virtual.stock.ranking:RANKING",
    "ranking/narrow": "sim.virtual.stock.shop:NARROW",
    "ranking/churn": "sim.virtual.stock.shop:CHURN",
    "ranking/wide": "sim.virtual.stock.shop:WIDE",
    "ranking/from-model-1": "sim.virtual.stock.shop:FROM_MODEL_1",
    "ranking/from-model-2": "sim.virtual.stock.shop:FROM_MODEL_2",
}
"""Built-in subjects. Like plugins, they build on the simulator, and are only imported when they are used. That can take long: the
ranking machine compiles its loops."""

_BYZANTINE_PLUGIN: Final = "sim.virtual.stock.byzantine:subject_of"


class Workload(Protocol):
    """The commands and queries that one client sends to a state machine."""

    def command(self, session: int, seq: int) -> bytes:
        """Returns the next command, which will be sent with this sequence number."""

    def query(self) -> bytes:
        """Returns the next query."""

    def sizes(self, variant: str) -> None:
        """Change the size of the following commands. `variant`: `huge`, `empty`, `long results`, or an empty string for normal
        ones. A workload that has no commands of a variant may ignore the call."""


def _no_byzantine(nodes: int) -> int:
    return 0


def _five(rng: Random) -> int:
    return 5


def raft_draws(rng: Random) -> dict[str, int]:
    """Draw Raft's limits for a run. Returns overrides for `Plan.timing`."""
    return {"retain_bytes": rng.choice((300, 1_500, 16 << 20)), "uncommitted_bytes": rng.choice((2_000, 64 << 20, 64 << 20))}


@dataclass(slots=True, frozen=True)
class ProtocolSubject(ProtocolDescription):
    """A protocol under test. The first fields are those that every node needs, see `node.io.config.plugins.ProtocolDescription`.
    The others are only for the simulator. `oracles`: the oracles for this protocol, which know its records and messages."""

    oracles: tuple[type[Observer], ...] = ()
    planned: Callable[[NodeId, Sequence[NodeId], Random, Plan], Core] | None = None
    """Creates a core with the settings of a plan. If this is None, `make` creates the core, without these settings."""
    least: int = 1
    """Minimum number of nodes of a useful run."""
    liars: Callable[[int], int] = _no_byzantine
    """Number of nodes -> how many may be Byzantine."""
    nodes: Callable[[Random], int] = _five
    """Draws the number of nodes if the caller does not set it."""
    timing: Callable[[Random], dict[str, int]] = raft_draws
    """Draws overrides for `Plan.timing`."""
    themes: Themes | None = None
    """Combinations of faults for this protocol (`sim.faults.themes`). None: those of Raft."""
    client: Callable[[Any, str], Any] | None = None
    """(`World`, name) -> a client. None: the standard client."""
    requests: Callable[[Plan], RequestCheck] | None = None
    """Creates the check with which nodes reject requests that are not signed correctly. None: requests are not signed."""
    leader: Callable[[Any], NodeId | None] | None = None
    """World -> its current leader. Without this function, the leader is the node whose `CoreView.role` is `leader`."""
    liar: Callable[[Any, NodeId, str, Random], Any] | None = None
    """(world, node, name of a strategy, random number generator) -> the strategy, which changes what a Byzantine node sends
    (`sim.faults.byzantine.base.ByzantineStrategy`). None: nodes cannot be Byzantine."""
    takes_part: Callable[[Core, int], bool] | None = None
    """(core, term) -> whether this node has taken part in the protocol since that term. After a run, every node is checked,
    because the cluster makes progress even if a single node takes no part. None: not checked."""

    changes_members: bool = False
    """Whether the cores are Raft's, with its members, learners and witnesses, and with what it promises about old disks. Any core
    that has `change_members` gets simple changes of its members without this (`abilities`)."""

    entry_record: int | None = None
    """The kind of the journal records that contain one log entry each (`consensus.core.encode_entry`). Such a record replaces the
    entry at its index and all later ones. None: this protocol has no such records."""

    rejoins: bool = False
    """Whether a node whose disk was lost or damaged rejoins under its own name. Its core then has the attribute `rejoining`."""

    watched: Callable[[NodeId, Sequence[NodeId], Random, Plan, OnSign | None], Core] | None = field(default=None, kw_only=True)
    """Like `planned`, for a core that reports what it signs."""
    context: Callable[[Any, NodeId, Random], Any] | None = field(default=None, kw_only=True)
    """(world, node, random number generator) -> what the node can use if it is Byzantine
    (`sim.faults.byzantine.base.ByzantineContext`)."""
    left_out: tuple[str, ...] = field(default=(), kw_only=True)
    """Kinds of faults that a campaign draws only if the user asks for them."""
    new_request: Callable[[Sequence[NodeId], Plan, Random], tuple[int, bytes]] | None = field(default=None, kw_only=True)
    """(members, plan, random number generator) -> (kind, payload) of a valid entry. None: the core takes any payload."""
    entries: Callable[[Core], list[bytes]] | None = field(default=None, kw_only=True)
    """Core -> the encoded entries that it has not handed out yet, for views of the log, if its records do not have them."""
    max_drift: float | None = field(default=None, kw_only=True)
    """The protocol assumes that no clock runs faster or slower than by this share, such as 0.05. None: it has not said."""

    @property
    def max_drift_ppm(self) -> int | None:
        """`max_drift` in parts per million."""
        return None if self.max_drift is None else round(self.max_drift * 1_000_000)

    @property
    def strategy_names(self) -> tuple[str, ...]:
        return tuple(kind.name for kind in self.strategies)

    def core(self, node: NodeId, members: Sequence[NodeId], rng: Random, plan: Plan, on_sign: OnSign | None = None) -> Core:
        """Returns a new core for a simulated run. Raises PluginError if that is not possible with this plan."""
        if self.watched is not None:
            return self.watched(node, members, rng, plan, on_sign)
        return self.make(node, members, rng) if self.planned is None else self.planned(node, members, rng, plan)


@dataclass(slots=True, frozen=True)
class MachineSubject(MachineDescription):
    """A state machine under test. `workload(client, rng)` creates the commands and queries of a client."""

    workload: Callable[[str, Random], Workload]
    first_command: bytes = b""
    """The command with which the nodes begin the log (`node.requests.formats`). Empty: none."""
    oracles: tuple[type[Observer], ...] = ()
    """The oracles for this machine, which know its commands and answers."""
    source: Callable[[bytes], str] | None = None
    """Answer -> its source (`sim.check.history.Operation.source`). Only an answer whose source is not `model` may be that to a
    cheaper query. None: all are from the model."""

    def source_of(self, answer: bytes) -> str:
        """Returns the source of an answer."""
        return "model" if self.source is None else self.source(answer)


KEYS: Final = 5
LONG_VALUE_BYTES: Final = 4_000
"""Bytes of a value that causes long results. It is close to the longest result that the machine returns."""


class KvWorkload:
    """Commands and queries for the key-value machine. There are few keys, so that clients often use the same ones. Each value
    that is not empty says which client wrote it. All clients append to the key `all`."""

    def __init__(self, client: str, rng: Random) -> None:
        self._client = client.encode()
        self._rng = rng
        self._sizes = ""

    def command(self, session: int, seq: int) -> bytes:
        """Returns an append of a unique token, a put of a unique value, or a compare-and-set."""
        rng = self._rng
        token = b"%s.%d.%d" % (self._client, session, seq)
        if self._sizes == "long results":
            # A failed compare-and-set returns the current value. Only this client writes this key.
            return put(self._client, token + bytes(LONG_VALUE_BYTES)) if seq % 8 == 1 else cas(self._client, b"", b"")
        draw = rng.random()
        key = b"k%d" % below(rng, KEYS)
        if draw < 0.3:
            return append(b"all", token + b";")
        if draw < 0.75:
            if self._sizes == "empty":
                return put(key, b"")
            return put(key, token + bytes(20_000 if self._sizes == "huge" else below(rng, 60)))
        if draw < 0.85:
            return cas(key, None, token)
        if draw < 0.9:
            return cas(key, token, token)
        return append(b"a" + key, token)

    def query(self) -> bytes:
        """Returns a read of one of the keys."""
        rng = self._rng
        return get(b"all" if rng.random() < 0.2 else b"k%d" % below(rng, KEYS))

    def sizes(self, variant: str) -> None:
        """Set the size of the following commands, see `Workload.sizes`."""
        self._sizes = variant


def timing_of[T: DataclassInstance](plan: Plan, kind: type[T], title: str) -> T:
    """Returns a protocol's default timing with the plan's overrides. `kind`: its dataclass. `title`: the name of the protocol.
    Raises PluginError for an unknown override, and ValueError for an invalid value."""
    known = {item.name for item in fields(kind)}
    unknown = sorted(set(plan.timing) - known)
    if unknown:
        raise PluginError(f"timing: unknown {unknown[0]!r}; {title} knows {', '.join(sorted(known))}")
    return kind(**plan.timing)


@cache
def _stock(name: str) -> Any:
    """Returns a built-in protocol or machine. The drawing of one plan asks for its protocol many times."""
    return resolve_name(STOCK[name])


def protocol(spec: str) -> ProtocolSubject:
    """Returns the protocol named by `spec`: `raft`, `bft`, or a plugin (`node.io.config.plugins.protocol`). A plugin may also be
    a `ProtocolSubject`. Raises PluginError."""
    found = _stock(spec) if spec in ("raft", "bft") else plugins.protocol(spec)
    if isinstance(found, ProtocolSubject):
        return found
    if found.byzantine:
        made: ProtocolSubject = resolve_name(_BYZANTINE_PLUGIN)(found)
    else:
        made = ProtocolSubject(found.name, found.make, found.vital, found.quorum, found.budget)
    return replace(made, max_drift=_declared_drift(spec))


def _declared_drift(spec: str) -> float | None:
    drift = getattr(plugins.load(spec, "protocol", "raft"), "ridethrough_max_drift", None)
    if drift is not None and (type(drift) not in (int, float) or not 0 <= drift <= MAX_DRIFT):
        raise PluginError(
            f"protocol {spec!r}: `ridethrough_max_drift` must be a share from 0 to {MAX_DRIFT}, such as 0.05 for clocks that may "
            f"be 5 % fast or slow, not {drift!r}"
        )
    return drift


@dataclass(slots=True, frozen=True, kw_only=True)
class Abilities:
    """What the cores of a protocol can do, which decides what is tested. `has_leader` is False if every node takes writes."""

    changes_members: bool = False
    moves_leadership: bool = False
    has_leader: bool = True


def abilities(spec: str) -> Abilities:
    """Returns the abilities of a protocol that tolerates only crashes, from a core that is made for this. Raises PluginError."""
    subject = protocol(spec)
    if subject.byzantine:
        return Abilities()
    plan = Plan(0, spec)
    try:
        core = subject.core(plan.node_names[0], plan.node_names, Random(0), plan)
        core.recover([], None)
        has_leader = core.observe().role != "replica"
    except Exception:  # whoever runs the protocol reports that, unless it only needs another number of nodes
        return Abilities()
    offered = CoreAbilities(core)
    return Abilities(
        changes_members=offered.member_changes is not None, moves_leadership=offered.leadership is not None, has_leader=has_leader
    )


def machine(spec: str) -> MachineSubject:
    """Returns the state machine named by `spec`: `kv`, `ranking`, or a plugin (`node.io.config.plugins.machine`), which may also
    be a `MachineSubject`. Raises PluginError. Scripts bring their own operations, so a missing workload is an error only when
    `MachineSubject.workload` is called."""
    if spec == "kv":
        return MachineSubject("kv", KvMachine, KvWorkload)
    found = _stock(spec) if spec in STOCK and spec.startswith("ranking") else plugins.machine(spec)
    if isinstance(found, MachineSubject):
        return found
    find_workload = cache(partial(plugins.workload, spec))
    return MachineSubject(spec, found.make, lambda client, rng: find_workload()(client, rng))


def oracle(spec: str) -> type[Observer]:
    """Returns the oracle class named by `module:Class`. Raises PluginError."""
    found = plugins.load(spec, "oracle")
    if not isinstance(found, type) or not issubclass(found, Observer):
        raise PluginError(
            f"oracle {spec!r}: it must be a class derived from sim.virtual.oracles.oracle.Oracle, not a {type(found).__name__}"
            + (f" {found.__name__}" if isinstance(found, type) else "")
        )
    return found


def theme(spec: str) -> Draw:
    """Returns a function that draws a theme with the user's function `module:function`. Raises
    PluginError. The returned function also raises it, if the user's function fails or does not return a `Theme`."""
    function = plugins.load(spec, "theme")
    if not callable(function):
        raise PluginError(f"theme {spec!r}: expected a function, found a {type(function).__name__}")

    def draw(rng: Random, topology: Topology, begins: list[int]) -> Theme:
        try:
            found = function(rng, topology, begins)
        except Exception as error:
            raise PluginError(f"theme {spec!r}: it raised {type(error).__name__}: {error}") from error
        if not isinstance(found, Theme):
            raise PluginError(f"theme {spec!r}: it must return a Theme, not a {type(found).__name__}")
        return found

    return draw
