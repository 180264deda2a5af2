"""The catalogue of faults: every built-in kind, what it does, its parameters, and the files that can ask for it.

Plans and scenarios both name entries of `ENTRIES`. Error messages, `ridethrough partition list faults` and
docs/reference/faults.md are made from them.

To add a kind of fault:

1. Add its `Entry` here. The order matters: a seed draws from the kinds of plans in this order.
2. For plans, write its course in `sim/virtual/faults`, and add it to `KINDS` there. For scenarios, carry it out in
   `sim/drill/handlers.py` and `faults.py`; a new key is a field of `sim.scenario.tables.ScenarioFault`.
3. Run `python -m sim.faults.reference`.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final, Literal

from node.io.schema import shown, suggest, texts
from sim.faults import shapes, twins
from sim.faults.aimed import attacks
from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.fault import MAX_US, FaultError, Params, Topology
from sim.faults.rules import (
    FLAG,
    LINKS,
    LOW,
    NAME,
    NODE,
    NUMBER,
    NUMBER_OR_LEADER,
    PACE,
    PACE_OR_ZERO,
    PLACE,
    RATES_OF_CLOCKS,
    SHAPE,
    SHARE,
    WAIT,
    Rule,
    Rules,
    one_of,
    optional,
    plain,
    required,
    whole,
)  # fmt: skip
from sim.faults.slowdown import SLOWDOWN

Target = Literal["links", "power", "process", "disk", "clock", "clients", "members", "data"]


@dataclass(slots=True, frozen=True)
class InScenarios:
    """How a scenario asks for a kind of fault."""

    name: str
    """Its `kind` in [[faults]] and in the records of a run. A file may also use the name of the entry."""
    text: str
    """What a drill does."""
    keys: tuple[str, ...] = ()
    """The keys of [[faults]] that it may have, besides those that every fault has."""
    table: str = "faults"
    """Some faults have tables of their own, which have no `kind`."""


@dataclass(slots=True, frozen=True)
class Entry:
    """One kind of fault."""

    name: str
    target: Target
    title: str
    """What happens, for lists and reports."""
    _: KW_ONLY
    params: Rules | None = None
    """Its parameters in a plan. None: plans cannot have this fault."""
    scenario: InScenarios | None = None
    """None: scenarios cannot have this fault."""
    variants: tuple[str, ...] = ()
    """Values of the parameter `variant` or `shape`. Effects are counted separately for each."""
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


AMID_THE_START: Final = "amid the start"
TRAPS: Final = ("before the sync", "after the sync", "before the messages", "amid the messages", AMID_THE_START)
"""Moments at which a fault can end a process: before and after a sync of the journal, before a turn writes and sends, after it
has sent its first message, and while a starting process reads and repairs its disk."""
FULL: Final = ("one", "majority", "all")
"""How many disks are full at the same time."""
ROTTING: Final = (
    "segment header", "segment state", "batch header", "batch records", "older segment", "snapshot head", "manifest",
    "chunk length", "chunk", "older snapshot",
)  # fmt: skip
"""The parts of `sim.virtual.hosts.disk.rot.PARTS` that a starting node reads."""
REACHES: Final = ("both", "requests", "replies")
LIMPS: Final = ("sends late", "hears late")
STORMS: Final = ("burst", "retry", "hang-up", "huge", "empty", "queries", "nonsense")
ATTACKS: Final = ("greedy", "never reads", "guessing", "flooding", "bulky")

# The reference page explains the parameters that several kinds share once, below its table.
_SOME: Final = {"links": optional(LINKS), "rate": optional(SHARE)}
_LATE: Final = {**_SOME, "low": optional(LOW), "high": optional(WAIT)}
_ERRORS: Final = {"node": NODE, "rate": SHARE, "restart": optional(FLAG)}
_LOSING: Final = {**_ERRORS, "reboot": optional(FLAG)}
_REJOIN: Final = {"rejoin": optional(FLAG), "cuts": optional(whole(0, 1_000))}
_UNTIL_STARTED: Final = required(WAIT, "time until the restart")

AMNESIA: Final = "amnesia"
_OF_PLUGINS: Final = (
    "The protocol must tolerate Byzantine nodes. With the built-in BFT, campaigns use this fault only if you ask for it"
)


def _unknown_strategy(value: Any, params: Params, topology: Topology | None) -> str:
    known = topology.strategies if topology is not None and topology.strategies else tuple(STRATEGIES)
    return one_of(*known).wrong(value, params, topology)


# fmt: off
ENTRIES: Final = (
    # -------------------------------------------------------------------------------------------------------------- links
    Entry(
        "partition", "links", "links between nodes are cut",
        params={
            "shape": SHAPE,
            "deaf": optional(NUMBER, "number of a node that clients cannot reach either"),
            "again": optional(PACE_OR_ZERO, "how often the cut links are chosen anew"),
        },
        scenario=InScenarios("partition", "no data passes the cut links", ("shape", "pairs", "wait_for_failover_s")),
        variants=tuple(shapes.common()),
    ),
    Entry(
        "loss", "links", "messages are lost", params=_SOME,
        scenario=InScenarios(
            "loss",
            "a share of the packets is lost, so connections stall until TCP has sent them again. The relay and the simulator "
            "have no fast retransmit, so there each loss costs a full timeout",
            ("shape", "pairs", "share"),
        ),
    ),
    Entry(
        "delay", "links", "messages are late", params=_LATE,
        scenario=InScenarios(
            "delay", "all data is late, and stays in order", ("shape", "pairs", "delay_ms", "jitter_ms", "rise_s")
        ),
    ),
    Entry("duplicate", "links", "messages arrive twice, the second time late", params=_LATE),
    Entry("reorder", "links", "messages overtake each other", params=_LATE),
    Entry(
        "corrupt", "links", "bits of messages flip", params=_SOME,
        note="The receiver must reject every changed message. Changed pieces of snapshots pass TLS, so their hashes must fail",
    ),
    Entry(
        "capacity", "links", "links have a low capacity, and drop messages that do not fit into their queues",
        params={
            "links": optional(LINKS),
            "low": optional(WAIT, "how long a message takes"),
            "high": optional(WAIT, "longest time in the queue"),
        },
        scenario=InScenarios(
            "rate", "the limit is in bytes a second, not in messages, and data waits instead of being dropped",
            ("shape", "pairs", "kbytes_per_s"),
        ),
    ),
    Entry("clog", "links", "links delay all messages until the fault ends", params={"links": optional(LINKS)}),
    Entry(
        "swizzle", "links", "half the nodes are clogged one by one, and unclogged in another order",
        params={"step": required(WAIT, "time from one node to the next")},
    ),
    Entry(
        "jam", "links", "the messages of a node are delayed repeatedly, so they arrive in bursts",
        params={
            "node": NUMBER, "on": required(PACE, "how long its messages are held"), "off": required(PACE, "how long they pass"),
        },
    ),
    # ------------------------------------------------------------------------------------------------ power and processes
    Entry(
        "outage", "power", "a place in the power tree loses power",
        params={
            "place": PLACE,
            "wait": optional(WAIT, "how long to wait for a disk to have unsynced bytes"),
            "stagger": optional(WAIT, "time between the restarts"),
            "reverse": optional(FLAG, "restart in reverse order"),
        },
        scenario=InScenarios("cut", "one power domain or all of them lose power, perhaps after running on battery", table="cuts"),
    ),
    Entry(
        "flap", "power", "a place loses power repeatedly",
        params={"place": PLACE, "off": required(PACE, "how long the power is off"), "on": required(PACE, "how long it is on")},
    ),
    Entry(
        "rolling", "power", "one place after the other loses power",
        params={
            "level": required(whole(0, 31), "depth in the power tree, from 1"),
            "dark": required(WAIT, "time without power"),
            "gap": required(WAIT, "time until the next cut"),
        },
    ),
    Entry(
        "blackout", "power", "all nodes lose power at once",
        params={"stagger": required(WAIT, "time between the restarts, which come in random order")},
    ),
    Entry(
        "kill", "process", "a process is killed and restarted",
        params={
            "node": NUMBER_OR_LEADER,
            "times": whole(1, 1_000),
            "rest": required(WAIT, "time until the restart, and then until the next kill"),
        },
        scenario=InScenarios(
            "kill", "the process is killed once (SIGKILL), and its kernel closes its connections", ("node", "wait_for_failover_s")
        ),
    ),
    Entry(
        "trap", "process", "a process ends at a critical moment, such as between a write and its sync",
        params={
            "node": NUMBER_OR_LEADER,
            "variant": required(one_of(*TRAPS), "the moment"),
            "how": required(one_of("power", "kill"), '"power" or "kill"'),
            "rest": _UNTIL_STARTED,
            "again": required(FLAG, "whether it is repeated"),
        },
        variants=TRAPS,
    ),
    Entry(
        "leave", "process", "a node is shut down in an orderly way and restarted",
        params={
            "node": NUMBER_OR_LEADER,
            "linger": required(WAIT, "how often to check whether it has finished"),
            "rest": _UNTIL_STARTED,
        },
    ),
    Entry(
        "pause", "process", "a process is paused repeatedly",
        params={
            "node": NUMBER_OR_LEADER,
            "on": required(PACE, "how long it stands still"),
            "off": required(WAIT, "how long it runs in between"),
        },
        scenario=InScenarios("pause", "the process is paused once (SIGSTOP, SIGCONT)", ("node", "wait_for_failover_s")),
    ),
    Entry(
        "battery", "power", "a node runs on battery power repeatedly",
        params={
            "node": NUMBER_OR_LEADER,
            "on": required(PACE, "how long it runs on battery"),
            "off": required(PACE, "how long it then runs normally"),
        },
        note="A Raft leader on battery hands over leadership",
    ),
    Entry(
        "slow", "process", "a CPU is slow",
        params={"node": NUMBER_OR_LEADER, "cost": required(whole(1, 10_000_000), "how long each turn of its main loop takes")},
    ),
    Entry(
        "throttle", "process", "a process loses a share of its CPU time",
        scenario=InScenarios(
            "throttle", "It is paused for at most 40 ms at a time, and runs at full speed in between",
            ("node", "share"),
        ),
    ),
    Entry(
        "upgrade", "process", "a node is shut down in an orderly way, and starts again in a new version",
        scenario=InScenarios("upgrade", "The version changes only if the drill has `--before`", ("node",)),
    ),
    # -------------------------------------------------------------------------------------------------------------- disks
    Entry(
        "wipe", "disk", "a node restarts with an empty disk", params={"node": NAME, **_REJOIN},
        damages=True, note="Without `rejoin`, it must refuse to start, and counts as lost",
    ),
    Entry("gone", "power", "a node never returns", params={"node": NAME}, damages=True),
    Entry(
        "disk stall", "disk", "no sync returns",
        params={"node": NODE, "journal": optional(FLAG, "only syncs of the journal hang")},
        scenario=InScenarios("hang", "syncs hang until the fault ends. With `delay_ms`, it is `slow_disk`", ("node", "delay_ms")),
    ),
    Entry(
        "disk slow", "disk", "every sync takes long",
        params={"node": NODE, "times": required(whole(1, 1_000_000), "how many times as long as usual")},
        scenario=InScenarios("slow_disk", "each sync takes `delay_ms` longer", ("node", "delay_ms")),
    ),
    Entry("write error", "disk", "writes fail with EIO", params=_LOSING),
    Entry("sync error", "disk", "an fsync fails, and the unsynced data is lost", params=_LOSING),
    Entry("read error", "disk", "reads fail with EIO when a node starts", params=_ERRORS),
    Entry(
        "full disk", "disk", "disks are full for some time",
        params={
            "node": required(NODE, "the first one affected"),
            "room": required(whole(0, 1 << 40), "free bytes"),
            "disks": optional(one_of(*FULL), "one, majority or all"),
            "greedy": optional(FLAG, "another program takes any space that is freed"),
            "restart": optional(FLAG, "the nodes lose power meanwhile"),
            "rest": optional(PACE, "the disks alternate between full and free at this interval"),
            "stays": optional(FLAG, "the disks stay full until the run ends, which no campaign asks for"),
        },
    ),
    Entry(
        "rot", "disk", "a bit flips in synced data",
        params={"node": NODE, "variant": required(one_of(*ROTTING), "the damaged part of the files"), **_REJOIN},
        scenario=InScenarios(
            "damage",
            "the node is killed, and records in its newest journal file are damaged, which it must repair. With `--system`, "
            "any file may be damaged or truncated",
            ("node", "variant", "files"),
        ),
        variants=ROTTING, damages=True,
    ),
    Entry(
        "erase", "disk", "a node is killed, and all its files are deleted",
        scenario=InScenarios(
            "erase", "A Raft node stays down and must be replaced, while a BFT member rejoins",
            ("node",),
        ),
        damages=True,
    ),
    Entry(
        "memory", "process", "the state of a node diverges from the log",
        params={
            "node": NODE,
            "rest": required(WAIT, "time between two changes"),
            "leader": optional(FLAG, "whether a leader is affected too"),
        },
        damages=True, note="The comparison of digests must detect it",
    ),
    Entry(
        "misdirected write", "disk", "a part of a snapshot is written to a wrong place", params={"node": NODE, "rate": SHARE},
        damages=True,
    ),
    # ------------------------------------------------------------------------------------------------------------- clocks
    Entry(
        "drift", "clock", "clocks run too fast or too slow",
        params={"ppm": required(RATES_OF_CLOCKS, "a list with the error of each node's clock, in parts per million")},
    ),
    Entry(
        "jump", "clock", "a clock jumps ahead, once or repeatedly",
        params={
            "node": NUMBER,
            "ahead": required(WAIT, "by how much"),
            "every": required(PACE_OR_ZERO, "interval between jumps, 0 for a single one"),
        },
    ),
    # ------------------------------------------------------------------------------------------------------------ clients
    Entry(
        "storm", "clients", "clients overload the nodes or send invalid requests", params={"variant": one_of(*STORMS)},
        variants=STORMS,
    ),
    Entry(
        "deaf client", "clients", "a client receives nothing for a while",
        params={"client": required(whole(0, 63), "its number, from 0, which wraps around if there are fewer clients")},
    ),
    Entry(
        "hostile client", "clients", "an additional client with a valid certificate attacks the nodes",
        params={"variant": one_of(*ATTACKS)},
        scenario=InScenarios("hostile", "one client mixes all the attacks"),
        variants=ATTACKS,
    ),
    Entry(
        "busy", "clients", "another program uses CPU time",
        scenario=InScenarios("busy", "For comparison, it uses as much as the hostile client before it"),
    ),
    # ------------------------------------------------------------------------------------------------------------- others
    Entry(
        "poison", "data", "fake users promote items in the ranking model",
        scenario=InScenarios(
            "poison", "An operator publishes a version first, and rolls back to it at the end if a node has raised the alarm",
            ("users", "rollback"),
        ),
    ),
    Entry(
        "other limits", "process", "a node is configured with other limits for the replicated state",
        params={"node": NODE, "sessions": whole(1, 1_000_000), "bytes": required(whole(1, 1 << 40), "memory for results")},
        note="The limits in the log must still apply",
    ),
    Entry(
        "byzantine", "process", "a node is Byzantine",
        params={"node": NAME, "variant": Rule(_unknown_strategy, meaning="its strategy")},
        scenario=InScenarios("liar", "the node is Byzantine for the whole run", table="liars"),
        variants=tuple(STRATEGIES), lies=True, note="The protocol must tolerate Byzantine nodes",
    ),
    Entry(
        "members", "members", "the members of the cluster change (Raft only)",
        params={
            "pace": required(PACE, "time between two requests of an operator"),
            "damaged": required(plain(texts), "nodes that other faults may damage, which are kept in the minority"),
            "learners": optional(SHARE, "share of the other nodes that become or stay learners"),
        },
        scenario=InScenarios("members", "the members change once, to the given nodes", ("members",)),
        note="At most half of the voters become witnesses. Campaigns add this fault to 14 % of their runs",
    ),
    Entry(
        "older disk", "disk", "a Raft follower or a BFT member restarts on an older copy of its disk",
        params={
            "node": NAME,
            "age": required(WAIT, "minimum age of the copy"),
            "rest": _UNTIL_STARTED,
            "blackout": optional(FLAG),
            "late": optional(WAIT),
            **_REJOIN,
        },
        damages=True, note="See [below](#an-older-disk)",
    ),
    Entry(
        "out of reach", "links", "the leader is cut off from its clients, which write through followers (Raft only)",
        params={"variant": required(one_of(*REACHES), "which messages are lost")},
        variants=REACHES, note="Campaigns add this fault to 10 % of their runs",
    ),
    Entry(
        "limp", "links", "one node works, but all its messages to the others, or from them, are late",
        params={
            "node": NUMBER_OR_LEADER,
            "variant": required(one_of(*LIMPS), "the direction"),
            "late": required(PACE, "by how much"),
        },
        variants=LIMPS, note="Campaigns add this fault to 5 % of their runs, and to those with Raft's rule for slow leaders",
    ),
    Entry(
        "move leader", "members", "an operator moves the leadership to random nodes (Raft only)",
        params={"pace": required(PACE, "time between two requests")}, note="Campaigns add this fault to 5 % of their runs",
    ),
    Entry(
        twins.KIND, "process", "a node runs twice under the same key, while partitions change",
        params={
            "node": NAME,
            "partitions": Rule(
                twins.problem, fitted=twins.fitted,
                meaning="partitions that take turns. Each lists its sides with bars between them, and `n1'` is the twin of `n1`",
            ),
            "pace": required(whole(10_000, MAX_US), "how long each partition lasts"),
        },
        lies=True, note=_OF_PLUGINS,
    ),
    Entry(
        AMNESIA, "disk", "a node forgets its disk again and again, and goes on signing. It counts as Byzantine",
        params={"node": NAME, "pace": required(PACE, "time between two restarts with an empty journal")},
        lies=True, note=_OF_PLUGINS,
    ),
    Entry(
        attacks.KIND, "links", "partitions change, and members lose power, just when somebody signs, stores or commits",
        params={
            "twins": optional(Rule(attacks.problem_of_twins), "the members that run twice, and so are Byzantine"),
            "attacks": required(Rule(attacks.problem), "a list of [attacks](aimed-attacks.md), each with its steps"),
        },
        note="If it is the only fault of a plan, the time with faults ends with its last attack",
    ),
    Entry(
        SLOWDOWN, "links", "the disks, the CPUs or the links of all nodes are steadily slow",
        params={
            "sync": optional(WAIT, "what each sync takes in addition"),
            "turn": optional(WAIT, "what each turn of a node takes"),
            "delay": optional(WAIT, "by how much each message is late"),
            "bytes_per_s": optional(whole(0, 10**10), "what each link carries, or 0 for no limit"),
            "uplink": optional(FLAG, "all links from a node share `bytes_per_s`"),
            "clients": optional(FLAG, "the links of clients are slow, too"),
        },
        note="Campaigns use it in their [slow worlds](../explanation/simulation.md#slow-worlds)",
    ),
)
# fmt: on

IN_PLANS: Final = {entry.name: entry for entry in ENTRIES if entry.params is not None}
IN_SCENARIOS: Final = {entry.scenario.name: entry for entry in ENTRIES if entry.scenario and entry.scenario.table == "faults"}
"""The kinds of [[faults]], by their names in scenarios."""
_BY_NAME: Final = {name: entry for entry in ENTRIES for name in (entry.name, entry.other_name) if name}


def scenario_kinds(*targets: Target) -> tuple[str, ...]:
    """Returns the kinds of [[faults]] that have one of these targets."""
    return tuple(name for name, entry in IN_SCENARIOS.items() if entry.target in targets)


def scenario_kinds_with(key: str) -> tuple[str, ...]:
    """Returns the kinds of [[faults]] that may have an optional key."""
    return tuple(name for name, entry in IN_SCENARIOS.items() if entry.scenario and key in entry.scenario.keys)


def scenario_kind(name: str) -> str:
    """Returns the name in `IN_SCENARIOS` for any name of a fault. Raises FaultError if [[faults]] cannot have it."""
    entry = _BY_NAME.get(name)
    if entry is None:
        raise FaultError(f"unknown kind {shown(name)}; {suggest(name, IN_SCENARIOS)}")
    if entry.scenario is None:
        raise FaultError(f"only plans of the simulator can have {name!r}; scenarios have {', '.join(IN_SCENARIOS)}")
    if entry.scenario.table != "faults":
        raise FaultError(f"write {name!r} as a table [[{entry.scenario.table}]]")
    return entry.scenario.name


def not_in_plans(name: str, known: Collection[str]) -> str:
    """Returns the error text for a name that is none of the kinds of plans, `known`, which may include those of plugins."""
    entry = _BY_NAME.get(name)
    if entry is None:
        return f"no fault {shown(name)}; {suggest(name, known)}"
    return f"no fault {name!r}; " + (f"plans call it {entry.name!r}" if entry.name in known else "only scenarios can have it")
