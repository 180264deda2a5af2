"""The catalogue of faults: every built-in kind, with all that is true of it in any world.

Plans and scenarios both name entries of `ENTRIES`, and `sim.faults.entry` explains their fields. Other modules ask the entry, and
keep no list of kinds. Error messages, `ridethrough partition list faults` and docs/reference/faults.md are made from it, too.

docs/explanation/architecture.md has the steps to add a kind, under "A new fault".
"""

from collections.abc import Collection
from functools import cache
from typing import Any, Final

from node.io.schema import shown, suggest, texts
from sim.faults import shapes, twins
from sim.faults.aimed import attacks
from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.byzantine.epochs import USURPER
from sim.faults.entry import Drawn, Entry, InScenarios, Need, NotDrawn, Slows, Trait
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
    one_of,
    optional,
    plain,
    required,
    whole,
)  # fmt: skip
from sim.faults.shaping import MIN_RTO_US
from sim.faults.slowdown import SLOWDOWN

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
COMMITTEE: Final = "committee"
MISHAPS: Final = (
    "none", "minority", "discord", "withdrawal", "wrong key", "unready", "stragglers", "power cut", "unequal snapshots",
)  # fmt: skip
"""What may happen to a change of a BFT committee."""
LIMPS: Final = ("sends late", "hears late")
STORMS: Final = ("burst", "retry", "hang-up", "huge", "empty", "queries", "nonsense")
ATTACKS: Final = ("greedy", "never reads", "guessing", "flooding", "bulky")

STEP_BYTES: Final = 20_000
"""What a link carries during a round trip and a sync, with the signs of life and the drill's own requests."""
STEP_CPU_US: Final = 20_000
"""The CPU time that a round trip and a sync take on a busy node."""
LIGHT_LOSS: Final = 0.02
"""Up to this share of lost packets, most steps lose none, and a link is merely slow. Beyond it, stalls can last for minutes."""

# The reference page explains the parameters that several kinds share once, below its table.
_SOME: Final = {"links": optional(LINKS), "rate": optional(SHARE)}
_LATE: Final = {**_SOME, "low": optional(LOW), "high": optional(WAIT)}
_ERRORS: Final = {"node": NODE, "rate": SHARE, "restart": optional(FLAG)}
_LOSING: Final = {**_ERRORS, "reboot": optional(FLAG)}
_REJOIN: Final = {"rejoin": optional(FLAG), "cuts": optional(whole(0, 1_000))}
_BLACKOUT: Final = {"blackout": optional(FLAG), "met": optional(WAIT), "late": optional(WAIT)}
_UNTIL_STARTED: Final = required(WAIT, "time until the restart")

AMNESIA: Final = "amnesia"
_OF_PLUGINS: Final = (
    "The protocol must tolerate Byzantine nodes. With the built-in BFT, campaigns use this fault only if you ask for it"
)


def _unknown_mishaps(value: Any) -> str:
    if texts(value) or not set(value) <= set(MISHAPS):
        return f"{shown(value)} is not a list of some of these: {', '.join(MISHAPS)}"
    return ""


def _unknown_strategy(value: Any, params: Params, topology: Topology | None) -> str:
    known = topology.strategies if topology is not None and topology.strategies else tuple(STRATEGIES)
    return one_of(*known).wrong(value, params, topology)


# A seed draws from the kinds in this order, so a new kind of plans belongs at the end.
# fmt: off
ENTRIES: Final = (
    # -------------------------------------------------------------------------------------------------------------- links
    Entry(
        "partition", "links between nodes are cut",
        params={
            "shape": SHAPE,
            "deaf": optional(NUMBER, "number of a node that clients cannot reach either"),
            "again": optional(PACE_OR_ZERO, "how often the cut links are chosen anew"),
        },
        weight=5, traits=("ousts leader",),
        scenario=InScenarios(
            "partition", "links", "no data passes the cut links",
            harm="cuts", drawn=Drawn(6), any_program=True,
            never_overlaps="two faults of kind partition must not overlap, because nobody could tell which of them had an "
            "effect; give all their links as `pairs` of one",
            shown="cut: {links}", why_no_effect="nothing_dropped",
        ),
        variants=tuple(shapes.common()),
    ),
    Entry(
        "loss", "messages are lost", params=_SOME,
        traits=("simulated clients only",),
        scenario=InScenarios(
            "loss", "links",
            "a share of the packets is lost, so connections stall until TCP has sent them again. The relay and the simulator "
            "have no fast retransmit, so there each loss costs a full timeout",
            keys=("share",), needs=(Need(lambda keys: keys.share >= 0.0001, "loss needs a share from 0.0001 to 0.95"),),
            harm=Slows(lambda keys: MIN_RTO_US, limits_capacity=True, is_bounded=lambda keys: keys.share <= LIGHT_LOSS),
            drawn=Drawn(1, {"share": (0.02, 0.05, 0.1)}), any_program=True,
            shown="losing packets: {links}",
        ),
    ),
    Entry(
        "delay", "messages are late", params=_LATE,
        traits=("leaves late messages",),
        scenario=InScenarios(
            "delay", "links", "all data is late, and stays in order",
            keys=("delay_ms", "jitter_ms", "rise_s"),
            needs=(
                Need(lambda keys: keys.delay_ms or keys.jitter_ms, "a delay needs delay_ms or jitter_ms"),
                Need(
                    lambda keys: keys.delay_ms or not keys.rise_s,
                    "rise_s needs delay_ms, the delay that is reached after that time",
                ),
            ),
            harm=Slows(lambda keys: 2 * (keys.delay_ms + keys.jitter_ms) * 1000, limits_capacity=False),
            drawn=Drawn(1, {"delay_ms": (2, 10, 25), "jitter_ms": (1, 10)}),
            shown="delayed: {links}",
        ),
    ),
    Entry(
        "duplicate", "up to 1,000 messages of each link arrive twice, the second time late", params=_LATE,
        traits=("leaves late messages", "simulated clients only"),
    ),
    Entry(
        "reorder", "messages overtake each other", params=_LATE,
        traits=("leaves late messages", "simulated clients only"),
    ),
    Entry(
        "corrupt", "bits of messages flip", params=_SOME,
        note="The receiver must reject every changed message. Changed pieces of snapshots pass TLS, so their hashes must fail",
        traits=("simulated clients only",),
    ),
    Entry(
        "capacity", "links have a low capacity, and drop messages that do not fit into their queues",
        params={
            "links": optional(LINKS),
            "low": optional(WAIT, "how long a message takes"),
            "high": optional(WAIT, "longest time in the queue"),
        },
        scenario=InScenarios(
            "rate", "links", "the limit is in bytes a second, not in messages, and data waits instead of being dropped",
            keys=("kbytes_per_s",),
            needs=(Need(lambda keys: keys.kbytes_per_s >= 0.001, "a rate needs kbytes_per_s, at least 0.001"),),
            harm=Slows(lambda keys: STEP_BYTES / keys.kbytes_per_s * 1000, limits_capacity=True),
            drawn=Drawn(1, {"kbytes_per_s": (2, 5, 10)}), any_program=True,
            shown="slowed down: {links}",
        ),
    ),
    Entry(
        "clog", "links delay all messages until the fault ends", params={"links": optional(LINKS)},
        traits=("ousts leader",),
    ),
    Entry(
        "swizzle", "half the nodes are clogged one by one, and unclogged in another order",
        params={"step": required(WAIT, "time from one node to the next")},
    ),
    Entry(
        "jam", "the messages of a node are delayed repeatedly, so they arrive in bursts",
        params={
            "node": NUMBER, "on": required(PACE, "how long its messages are held"), "off": required(PACE, "how long they pass"),
        },
    ),
    # ------------------------------------------------------------------------------------------------ power and processes
    Entry(
        "outage", "a place in the power tree loses power",
        params={
            "place": PLACE,
            "wait": optional(WAIT, "how long to wait for a disk to have unsynced bytes"),
            "stagger": optional(WAIT, "time between the restarts"),
            "reverse": optional(FLAG, "restart in reverse order"),
        },
        weight=2, traits=("restarts nodes",),
        scenario=InScenarios(
            "cut", "power", "one power domain or all of them lose power, perhaps after running on battery",
            table="cuts", harm="stops", restarts=True, drawn=Drawn(6), any_program=True,
        ),
    ),
    Entry(
        "flap", "a place loses power repeatedly",
        params={"place": PLACE, "off": required(PACE, "how long the power is off"), "on": required(PACE, "how long it is on")},
        traits=("restarts nodes",),
    ),
    Entry(
        "rolling", "one place after the other loses power",
        params={
            "level": required(whole(0, 31), "depth in the power tree, from 1"),
            "dark": required(WAIT, "time without power"),
            "gap": required(WAIT, "time until the next cut"),
        },
    ),
    Entry(
        "blackout", "all nodes lose power at once",
        params={"stagger": required(WAIT, "time between the restarts, which come in random order")},
        traits=("restarts nodes",),
    ),
    Entry(
        "kill", "a process is killed and restarted",
        params={
            "node": NUMBER_OR_LEADER,
            "times": whole(1, 1_000),
            "rest": required(WAIT, "time until the restart, and then until the next kill"),
        },
        weight=2, traits=("restarts nodes",),
        scenario=InScenarios(
            "kill", "process", "the process is killed once (SIGKILL), and its kernel closes its connections",
            harm="stops", restarts=True, drawn=Drawn(3), any_program=True,
            shown="{node} is killed", counted_as="killed_us",
        ),
    ),
    Entry(
        "trap", "a process ends at a critical moment, such as between a write and its sync",
        params={
            "node": NUMBER_OR_LEADER,
            "variant": required(one_of(*TRAPS), "the moment"),
            "how": required(one_of("power", "kill"), '"power" or "kill"'),
            "rest": _UNTIL_STARTED,
            "again": required(FLAG, "whether it is repeated"),
        },
        variants=TRAPS, weight=2, traits=("restarts nodes",),
    ),
    Entry(
        "leave", "a node is shut down in an orderly way and restarted",
        params={
            "node": NUMBER_OR_LEADER,
            "linger": required(WAIT, "how often to check whether it has finished"),
            "rest": _UNTIL_STARTED,
        },
    ),
    Entry(
        "pause", "a process is paused repeatedly",
        params={
            "node": NUMBER_OR_LEADER,
            "on": required(PACE, "how long it stands still"),
            "off": required(WAIT, "how long it runs in between"),
        },
        scenario=InScenarios(
            "pause", "process", "the process is paused once (SIGSTOP, SIGCONT)",
            harm="stops", drawn=Drawn(3), any_program=True,
            shown="{node} is paused", shown_at_end="{node} continues", state="paused", end_event="resume", counted_as="paused_us",
        ),
    ),
    Entry(
        "battery", "a node runs on battery power repeatedly",
        params={
            "node": NUMBER_OR_LEADER,
            "on": required(PACE, "how long it runs on battery"),
            "off": required(PACE, "how long it then runs normally"),
        },
        note="A Raft leader on battery hands over leadership",
    ),
    Entry(
        "slow", "a CPU is slow",
        params={"node": NUMBER_OR_LEADER, "cost": required(whole(1, 10_000_000), "how long each turn of its main loop takes")},
    ),
    Entry(
        "throttle", "a process loses a share of its CPU time",
        scenario=InScenarios(
            "throttle", "process", "It is paused for at most 40 ms at a time, and runs at full speed in between",
            keys=("share",), needs=(Need(lambda keys: keys.share >= 0.01, "throttle needs a share from 0.01 to 0.95"),),
            harm=Slows(lambda keys: STEP_CPU_US / (1 - keys.share), limits_capacity=True),
            drawn=Drawn(1, {"share": (0.3, 0.5, 0.7)}), any_program=True,
            shown="{node} loses {share:.0%} of its CPU time", shown_at_end="{node} runs at full speed again", state="throttled",
            counted_as="paused_us",
        ),
    ),
    Entry(
        "upgrade", "a node is shut down in an orderly way, and starts again in a new version",
        scenario=InScenarios(
            "upgrade", "process", "The version changes only if the drill has `--before`",
            harm="stalls", restarts=True, lasts=True, drawn=Drawn(1), counted_as="started_us",
        ),
    ),
    # -------------------------------------------------------------------------------------------------------------- disks
    Entry(
        "wipe", "a node restarts with an empty disk", params={"node": NAME, **_BLACKOUT, **_REJOIN},
        damages=True, note="Without `rejoin` or [`blackout`](#an-older-disk), it must refuse to start, and counts as lost",
    ),
    Entry("gone", "a node never returns", params={"node": NAME}, damages=True),
    Entry(
        "disk stall", "no sync returns",
        params={"node": NODE, "journal": optional(FLAG, "only syncs of the journal hang")},
        scenario=InScenarios(
            "hang", "disk", "syncs hang until the fault ends. With `delay_ms`, it is `slow_disk`",
            keys=("delay_ms",), harm="stalls", holds_up_syncs=True, drawn=Drawn(1), any_program=True,
            shown="the disk of {node} hangs", shown_at_end="the disk of {node} works again", state="on a hanging disk",
            counted_as="hung_us",
        ),
    ),
    Entry(
        "disk slow", "every sync takes long",
        params={"node": NODE, "times": required(whole(1, 1_000_000), "how many times as long as usual")},
        scenario=InScenarios(
            "slow_disk", "disk", "each sync takes `delay_ms` longer",
            keys=("delay_ms",), needs=(Need(lambda keys: keys.delay_ms >= 0.001, "slow_disk needs delay_ms, at least 0.001"),),
            harm=Slows(lambda keys: keys.delay_ms * 1000, limits_capacity=False), holds_up_syncs=True,
            drawn=Drawn(1, {"delay_ms": (10, 50, 300)}), any_program=True,
            shown="the disk of {node} is slow", shown_at_end="the disk of {node} works again", state="on a slow disk",
            end_event="unhang", counted_as="slow_us",
        ),
    ),
    Entry("write error", "writes fail with EIO", params=_LOSING),
    Entry("sync error", "an fsync fails, and the unsynced data is lost", params=_LOSING),
    Entry("read error", "reads fail with EIO when a node starts", params=_ERRORS),
    Entry(
        "full disk", "disks are full for some time",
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
        "rot", "a bit flips in synced data",
        params={"node": NODE, "variant": required(one_of(*ROTTING), "the damaged part of the files"), **_REJOIN},
        weight=2,
        scenario=InScenarios(
            "damage", "disk",
            "the node is killed, and records in its newest journal file are damaged, which it must repair. With `--system`, "
            "any file may be damaged or truncated",
            keys=("variant", "files"), harm="stops", restarts=True, lasts=True, destroys="some data",
            drawn=Drawn(2), any_program=True, counted_as="killed_us",
        ),
        variants=ROTTING, damages=True,
    ),
    Entry(
        "erase", "a node is killed, and all its files are deleted",
        scenario=InScenarios(
            "erase", "disk", "A Raft node stays down and must be replaced, while a BFT member rejoins",
            harm="stops", restarts=True, lasts=True, destroys="all data",
            drawn=NotDrawn("a Raft node would stay lost, and later faults would seldom leave a quorum to test"),
            counted_as="killed_us",
        ),
    ),
    Entry(
        "memory", "the state of a node diverges from the log",
        params={
            "node": NODE,
            "rest": required(WAIT, "time between two changes"),
            "leader": optional(FLAG, "whether a leader is affected too"),
        },
        damages=True, note="The comparison of digests must detect it",
    ),
    Entry(
        "misdirected write", "a part of a snapshot is written to a wrong place", params={"node": NODE, "rate": SHARE},
        damages=True,
    ),
    # ------------------------------------------------------------------------------------------------------------- clocks
    Entry(
        "drift", "clocks run too fast or too slow",
        params={"ppm": required(RATES_OF_CLOCKS, "a list with the error of each node's clock, in parts per million")},
        note="Campaigns draw errors of up to 0.02, 2 or 30 %, or the [declared limit](plugins.md#clocks-and-leases)",
    ),
    Entry(
        "jump", "a clock jumps ahead, once or repeatedly",
        params={
            "node": NUMBER,
            "ahead": required(WAIT, "by how much"),
            "every": required(PACE_OR_ZERO, "interval between jumps, 0 for a single one"),
        },
        note="Campaigns draw 5, 100 or 900 ms, once or every 50 or 300 ms, unless the protocol declares a limit of drift",
    ),
    # ------------------------------------------------------------------------------------------------------------ clients
    Entry(
        "storm", "clients overload the nodes or send invalid requests", params={"variant": one_of(*STORMS)},
        variants=STORMS, traits=("simulated clients only",),
    ),
    Entry(
        "deaf client", "a client receives nothing for a while",
        params={"client": required(whole(0, 63), "its number, from 0, which wraps around if there are fewer clients")},
    ),
    Entry(
        "hostile client", "an additional client with a valid certificate attacks the nodes",
        params={"variant": one_of(*ATTACKS)},
        traits=("simulated clients only",),
        scenario=InScenarios(
            "hostile", "clients", "one client mixes all the attacks",
            harm="none", drawn=NotDrawn("its checks would blame it for the elections and pauses that other faults cause"),
        ),
        variants=ATTACKS,
    ),
    Entry(
        "busy", "another program uses CPU time",
        scenario=InScenarios(
            "busy", "clients", "For comparison, it uses as much as the hostile client before it",
            harm="none", drawn=NotDrawn("it exists only for the comparison with a hostile client"),
        ),
    ),
    # ------------------------------------------------------------------------------------------------------------- others
    Entry(
        "poison", "fake users promote items in the ranking model",
        scenario=InScenarios(
            "poison", "data",
            "An operator publishes a version first, and rolls back to it at the end if a node has raised the alarm",
            keys=("users", "rollback"),
            needs=(
                Need(
                    lambda keys: keys.users and keys.rollback in ("", "reset", "plain"),
                    'poison needs a number of users, and its rollback is "reset" or "plain"',
                ),
            ),
            harm="none", drawn=NotDrawn("it attacks the training data and not the cluster, and its rollback needs a quorum"),
            why_no_effect="no_fake_interaction",
        ),
    ),
    Entry(
        "other limits", "a node is configured with other limits for the replicated state",
        params={"node": NODE, "sessions": whole(1, 1_000_000), "bytes": required(whole(1, 1 << 40), "memory for results")},
        note="The limits in the log must still apply",
    ),
    Entry(
        "byzantine", "a node is Byzantine",
        params={"node": NAME, "variant": Rule(_unknown_strategy, meaning="its strategy")},
        weight=5,
        scenario=InScenarios(
            "liar", "process", "the node is Byzantine for the whole run",
            table="liars", harm="stalls", drawn=NotDrawn("a seed draws its Byzantine member with its cluster, not as a fault"),
        ),
        variants=tuple(STRATEGIES), lies=True, note="The protocol must tolerate Byzantine nodes",
    ),
    Entry(
        "members", "the members of the cluster change (Raft, and a core with `change_members`)",
        params={
            "pace": required(PACE, "time between two requests of an operator"),
            "damaged": required(plain(texts), "nodes that other faults may damage, which are kept in the minority"),
            "learners": optional(SHARE, "share of the other nodes that become or stay learners"),
        },
        traits=("raft only", "on request"),
        scenario=InScenarios(
            "members", "members", "the members change once, to the given nodes",
            keys=("members",), harm="none", never_overlaps="the members change only once at a time",
            drawn=NotDrawn("a run is void unless the change is committed in time, which the other faults may prevent"),
            why_no_effect="change_unfinished",
        ),
        note="At most half of the voters become witnesses. Campaigns add this fault to 14 % of Raft's runs. In a "
        "quarter of a plugin's runs, it adds and removes one voter at a time",
    ),
    Entry(
        COMMITTEE, "operators change the committee again and again (BFT only)",
        params={
            "pace": required(PACE, "time between two changes"),
            "mishaps": required(plain(_unknown_mishaps), "what may happen to each change"),
            "keeps": required(FLAG, "whether nodes keep the committees beside their configuration"),
            "dismissals": required(SHARE, "share of the changes after which those who left are switched off or turn Byzantine"),
        },
        note="See [below](#changes-of-a-bft-committee)", traits=("changes the committee", "on request"),
    ),
    Entry(
        USURPER, "a Byzantine node tries to cause, alter or block changes of the committee (BFT only)",
        params={"node": NAME},
        lies=True, note="See [below](#changes-of-a-bft-committee)", traits=("changes the committee", "on request"),
    ),
    Entry(
        "older disk", "a Raft follower or a BFT member restarts on an older copy of its disk",
        params={
            "node": NAME,
            "age": required(WAIT, "minimum age of the copy"),
            "rest": _UNTIL_STARTED,
            **_BLACKOUT,
            **_REJOIN,
        },
        damages=True, note="See [below](#an-older-disk)",
        traits=("raft only", "on request"),
    ),
    Entry(
        "out of reach", "the leader is cut off from its clients, which write through followers (Raft only)",
        params={"variant": required(one_of(*REACHES), "which messages are lost")},
        variants=REACHES, note="Campaigns add this fault to 10 % of their runs", traits=("raft only", "on request"),
    ),
    Entry(
        "limp", "one node works, but all its messages to the others, or from them, are late",
        params={
            "node": NUMBER_OR_LEADER,
            "variant": required(one_of(*LIMPS), "the direction"),
            "late": required(PACE, "by how much"),
        },
        variants=LIMPS, note="Campaigns add this fault to 5 % of their runs, and to those with Raft's rule for slow leaders",
        traits=("on request",),
    ),
    Entry(
        "move leader", "an operator moves the leadership to random nodes (Raft, and a core with `move_leadership`)",
        params={"pace": required(PACE, "time between two requests")},
        note="Campaigns add this fault to 5 % of Raft's runs, and to a quarter of a plugin's",
        traits=("raft only", "on request"),
    ),
    Entry(
        twins.KIND, "a node runs twice under the same key, while partitions change",
        params={
            "node": NAME,
            "partitions": Rule(
                twins.problem, fitted=twins.fitted,
                meaning="partitions that take turns. Each lists its sides with bars between them, and `n1'` is the twin of `n1`",
            ),
            "pace": required(whole(10_000, MAX_US), "how long each partition lasts"),
        },
        lies=True, note=_OF_PLUGINS, weight=5,
    ),
    Entry(
        AMNESIA, "a node forgets its disk again and again, and goes on signing. It counts as Byzantine",
        params={"node": NAME, "pace": required(PACE, "time between two restarts with an empty journal")},
        lies=True, note=_OF_PLUGINS,
    ),
    Entry(
        attacks.KIND, "partitions change, and members lose power, just when somebody signs, stores or commits",
        params={
            "twins": optional(Rule(attacks.problem_of_twins), "the members that run twice, and so are Byzantine"),
            "attacks": required(Rule(attacks.problem), "a list of [attacks](aimed-attacks.md), each with its steps"),
        },
        note="If it is the only fault of a plan, the time with faults ends with its last attack",
        traits=("on request",),
    ),
    Entry(
        SLOWDOWN, "the disks, the CPUs or the links of all nodes are steadily slow",
        params={
            "sync": optional(WAIT, "what each sync takes in addition"),
            "turn": optional(WAIT, "what each turn of a node takes"),
            "delay": optional(WAIT, "by how much each message is late"),
            "bytes_per_s": optional(whole(0, 10**10), "what each link carries, or 0 for no limit"),
            "uplink": optional(FLAG, "all links from a node share `bytes_per_s`"),
            "clients": optional(FLAG, "the links of clients are slow, too"),
        },
        note="Campaigns use it in their [slow worlds](../explanation/simulation.md#slow-worlds)",
        traits=("on request",),
    ),
)
# fmt: on

IN_PLANS: Final = {entry.name: entry for entry in ENTRIES if entry.params is not None}
ALL_IN_SCENARIOS: Final = {entry.scenario.name: entry.scenario for entry in ENTRIES if entry.scenario}
"""The kinds that scenarios can have, by their names there."""
IN_SCENARIOS: Final = {name: kind for name, kind in ALL_IN_SCENARIOS.items() if kind.table == "faults"}
"""Those of them that are written as [[faults]]."""
_BY_NAME: Final = {name: entry for entry in ENTRIES for name in (entry.name, entry.other_name) if name}


@cache
def plan_kinds(trait: Trait) -> tuple[str, ...]:
    """Returns the built-in kinds of plans that have a trait."""
    return tuple(name for name, entry in IN_PLANS.items() if trait in entry.traits)


def cuts_links(kind: str) -> bool:
    """Returns whether a kind of [[faults]] lets no data pass. A supervisor of another version may name an unknown kind."""
    return kind in IN_SCENARIOS and IN_SCENARIOS[kind].harm == "cuts"


def scenario_kinds_with(key: str) -> tuple[str, ...]:
    """Returns the kinds of [[faults]] that may have an optional key."""
    return tuple(name for name, kind in IN_SCENARIOS.items() if key in kind.all_keys)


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
