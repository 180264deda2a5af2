"""Draws a random plan from a seed, by swarm testing (Groce et al., "Swarm Testing", ISSTA 2012).

Each seed enables only some kinds of faults. This produces combinations that are very unlikely if every seed uses all kinds.
"""

from dataclasses import dataclass, replace
from random import Random
from typing import Final

from consensus.hashing import BLAKE3, SHA256
from consensus.quorum import max_witnesses
from node.io.config.plugins import PluginError, is_plugin
from node.io.schema import suggest
from sim.explore.machines import with_machine
from sim.faults import twins
from sim.faults.aimed import drawing
from sim.faults.aimed.attacks import KIND as AIMED
from sim.faults.byzantine.epochs import USURPER
from sim.faults.catalogue import COMMITTEE, IN_PLANS, not_in_plans, plan_kinds
from sim.faults.fault import Fault, FaultError, Params, Topology
from sim.faults.themes import THEMES, Themes
from sim.virtual import subjects
from sim.virtual.determinism.streams import Streams
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.leadership import MOVE_LEADER
from sim.virtual.faults.links import LIMP
from sim.virtual.faults.members import MEMBERS, is_sound
from sim.virtual.faults.older_disk import OLDER_DISK
from sim.virtual.faults.out_of_reach import OUT_OF_REACH
from sim.virtual.oracles.raft_quorums import can_commit, voters_of
from sim.virtual.plan import SICK_ROUNDS, LinkProperties, Load, Plan
from sim.virtual.power import PowerTree

CALM_US: Final = 500_000
"""Microseconds without faults at the beginning of a run."""
WINDOWS: Final = 3
"""Faults are drawn in this many groups. The faults of one group begin within the same window of time."""
SPAN_US: Final = 3_100_000
"""Microseconds from the beginning of one window to that of the next."""
LONELY_HUB_SHARE: Final = 0.04
"""Share of the runs with this additional fault: for a while, only one node reaches a majority, and its log lacks the latest
entries."""
MEMBERS_SHARE: Final = 0.08
"""Share of the runs in which the members of the cluster change, besides the other faults."""
OPERATOR_SHARE: Final = 0.25
"""Share of a plugin's runs in which its members change, if they can, and likewise in which its leadership is moved."""
COMMITTEE_SHARE: Final = 0.1
"""The same for a BFT committee. Such a run takes about twice as long as others."""
SPARE_NODES: Final = (1, 2, 4, 4)
"""How many nodes such a run has besides the founders. With four, a usual committee can be replaced as a whole."""
MOST_NODES_WITH_SPARES: Final = 8
LIMP_SHARE: Final = 0.05
"""Share of the runs in which one node limps (is slow, but not dead) for seconds, besides the other faults."""
OUT_OF_REACH_SHARE: Final = 0.1
"""Share of Raft's runs in which clients write through followers for seconds, besides the other faults."""
OTHER_QUORUMS_SHARE: Final = 0.07
"""Share of the runs in which a write must be on disks in several power domains, or one node has several votes."""
WITNESSES_SHARE: Final = 0.05
"""Share of the runs in which some nodes are witnesses."""
COMBINED_FEATURES_SHARE: Final = 0.15
"""Share of the runs that have each of these with a probability of one half: changes of the members with learners, witnesses,
commits in several power domains, a node with several votes, and priorities. With the shares above alone, three of them would
hardly ever meet. These runs also have `ROUNDS` further rounds with lasting faults (`sim.virtual.phases.lasting_rounds`)."""
ROUNDS: Final = 4
PULSES_SHARE: Final = 0.1
"""Share of Raft's runs in which a slow leader is detected and replaced. The messages that measure it (pulses) make a run take up
to twice as long."""
SICK_ROUNDS_SHARE: Final = 0.4
"""Of these runs, the share that also has two rounds with slow nodes (`sim.virtual.phases.sick_rounds`)."""
AIMED_SHARE: Final = 0.05
"""Share of the runs whose schedule is the fault `aimed`, with up to `AIMED_ATTACKS` attacks."""
AIMED_SHARE_OF_BYZANTINE_PLUGINS: Final = 0.25
"""It is higher for these, because no oracle knows their rules, and often no strategy knows their messages."""
AIMED_ATTACKS: Final = 8
_WITH_STRATEGY: Final = "byzantine "


@dataclass(slots=True, frozen=True, kw_only=True)
class Options:
    """The options of a campaign. Everything else is drawn from each seed."""

    protocol: str = "raft"
    machine: str = "kv"
    """With `mixed` and `ranking`, each seed draws its own (`sim.explore.machines`)."""
    nodes: int = 5
    """Number of nodes. If it is 0, the protocol chooses a number for each seed."""
    clients: int = 5
    kinds: tuple[str, ...] = ()
    """Kinds of faults to draw from. Empty: all. `byzantine NAME` stands for the kind `byzantine` with only this strategy."""
    without: tuple[str, ...] = ()
    """Kinds of faults to exclude."""
    over_budget: bool = False
    """Whether faults may damage more nodes than the protocol tolerates."""
    members: bool = False
    """Whether the members of the cluster change in every run. Usually they do in `MEMBERS_SHARE` of the runs, or in
    `COMMITTEE_SHARE`. With BFT, `nodes` is then the size of the first committee."""
    oracles: tuple[str, ...] = ()
    """Additional oracles, as `module:Class`."""
    themes: tuple[str, ...] = ()
    """The user's own functions that choose all faults of a run, as `module:function` (`sim.faults.themes`). If there are
    any, each run uses one of them."""

    @property
    def strategies(self) -> tuple[str, ...]:
        """The strategies that `kinds` names."""
        return tuple(kind.removeprefix(_WITH_STRATEGY) for kind in self.kinds if kind.startswith(_WITH_STRATEGY))

    @property
    def bare_kinds(self) -> tuple[str, ...]:
        """`kinds` without the names of strategies."""
        return tuple(dict.fromkeys(_WITH_STRATEGY.strip() if kind.startswith(_WITH_STRATEGY) else kind for kind in self.kinds))


def usual_nodes(protocol: str) -> int:
    """Returns the default of `Options.nodes` for a protocol."""
    try:
        return 0 if subjects.protocol(protocol).byzantine else Options().nodes
    except PluginError:
        return Options().nodes  # whoever uses the protocol reports the error


def budget(nodes: int) -> int:
    """Returns how many nodes a majority protocol can lose permanently in a cluster of this size."""
    return (nodes - 1) // 2


def draw(
    seed: int, options: Options = Options(), mixed_share: float = COMBINED_FEATURES_SHARE, pulses_share: float = PULSES_SHARE,
    committee_share: float = COMMITTEE_SHARE,
) -> Plan:  # fmt: skip
    """Returns the plan for a seed. Raises FaultError for an unknown kind of fault, and PluginError for a theme that cannot be
    used."""
    plan = _draw(seed, options, mixed_share, committee_share)
    if _may_have_pulses(options, plan.nodes):
        plan = _with_pulses(plan, pulses_share)
    return with_machine(_within_declared_drift(plan))


def _draw(seed: int, options: Options, mixed_share: float, committee_share: float) -> Plan:
    for kind in (*options.bare_kinds, *options.without):
        if kind not in KINDS:
            raise FaultError(not_in_plans(kind, KINDS))
    rng = Streams(seed).fresh("plan")
    subject = subjects.protocol(options.protocol)
    nodes = options.nodes or subject.nodes(Streams(seed).fresh("nodes"))
    plan = Plan(seed, options.protocol, options.machine, nodes, options.clients, oracles=options.oracles)
    if _changes_committee(seed, options, nodes, committee_share):
        spare = Streams(seed).fresh("spare nodes").choice(SPARE_NODES)
        plan = replace(plan, nodes=min(nodes + spare, max(nodes + 1, MOST_NODES_WITH_SPARES)), founders=nodes)
    topology = _topology(rng, plan, options)
    plan = replace(
        plan,
        schedule=_in_order(*_schedule(rng, topology, _enabled(rng, topology, options))),
        duration=CALM_US + WINDOWS * SPAN_US,
        quorum=rng.choice((700_000, 1_500_000)),
        timing=subject.timing(rng),
        settings={
            "snapshot_bytes": rng.choice((2_500, 6_000, 8 << 20)),
            # At least one session per client. With fewer, clients would evict each other's sessions forever.
            "max_sessions": rng.choice((max(6, options.clients + 1), 4096)),
            "max_result_bytes": rng.choice((15_000, 256 << 20, 256 << 20)),
            "max_state_bytes": rng.choice((6_000, 1 << 30, 1 << 30)),
            "session_ttl": rng.choice((1_200_000, 600_000_000)),
            "queries_in_queue": rng.choice((2, 512)),
            **({"digest": 50_000, "digest_parts": 2} if rng.random() < 0.04 else {"digest": 1_000_000}),
        },
        weather=LinkProperties(
            low=rng.choice((60, 150, 1_000)),
            spread=rng.choice((100, 100, 300, 300, 4_000)),
            loss=rng.choice((0.0, 0.0, 0.001, 0.01)),
            ordered=rng.random() < 0.75,
            bulk=rng.choice((10, 10, 30_000, 400_000)),
        ),
        load=Load(
            pause=(450_000, 950_000),
            beat=rng.choice((0, 250_000)) if rng.random() < 0.08 else 500_000,
            batch=rng.choice((4, 5, 6)),
            window=rng.choice((4, 8, 12)),
            patience=(8_000, 30_000) if rng.random() < 0.1 else (60_000, 120_000),
            wander=rng.choice((0.02, 0.02, 0.15)),
            sleep=rng.choice((0.0, 0.0, 0.03)),
        ),
        drift=rng.choice((0, 0, 200)),
        coded=rng.random() < 0.06,
        over_budget=options.over_budget,
    )
    plan = _with_process_restarts(_with_shortcuts(plan))
    if options.themes:
        return _themed(plan, rng, topology, Themes(1.0, tuple(map(subjects.theme, options.themes))))
    all_faults = _all_faults(options, nodes)
    if _is_aimed(seed, options, all_faults):
        return _aimed(plan, rng, topology)
    themes = subject.themes or THEMES
    if all_faults and topology.damageable and rng.random() < themes.share:  # most themes damage a node
        plan = _themed(plan, rng, topology, themes)
    if all_faults:
        plan = _with_limp(plan, topology)
    if subject.rejoins:
        plan = _with_declared_wipes(plan)
        if all_faults and topology.damageable:
            plan = _with_blackout(_with_rejoins(plan, topology))
    if plan.changes_committee:
        return _with_changes_of_committee(plan, topology, options)
    if not subject.changes_members:
        return _with_operator(plan, options, all_faults)
    if not all_faults:
        return _with_changes_of_members(plan, always=options.members, sometimes=False)
    plan = _with_older_disk(_with_lonely_hub(plan), topology)
    rng = Streams(seed).fresh("mixed")
    if rng.random() < mixed_share:
        plan = _with_combined_features(plan, rng, options.members)
    else:
        plan = _with_other_quorums(plan)
        plan = _with_witnesses(plan)
        plan = _with_changes_of_members(plan, always=options.members)
    return _with_leader_out_of_reach(_with_blackout(plan), topology)


def drawable(options: Options) -> list[str]:
    """Returns the kinds of faults that can be drawn with these options."""
    subject = subjects.protocol(options.protocol)
    nodes = options.nodes or subject.nodes(Random(0))
    found = _allowed(_topology(Random(0), Plan(0, nodes=nodes), options), options)
    if _all_faults(options, nodes):
        found += [LIMP] if options.members else [LIMP, AIMED]
    if subject.rejoins and _all_faults(options, nodes) and subject.budget(nodes):
        found.append(OLDER_DISK)
    if options.protocol == "bft" and (options.members or _may_change_committee(options, nodes)):
        found += [COMMITTEE, USURPER, twins.KIND] if subject.liars(nodes) and _all_faults(options, nodes) else [COMMITTEE]
    if not subject.changes_members:
        if _all_faults(options, nodes):
            found += _operations(options.protocol)
        return list(dict.fromkeys([*found, MEMBERS] if options.members and not subject.byzantine else found))
    if _all_faults(options, nodes):
        found.append(OUT_OF_REACH)
    if options.members:
        found = [name for name in found if name != "memory"]  # for the reason, see `_with_changes_of_members`
    if MEMBERS not in found and (options.members or _all_faults(options, nodes)):
        found.append(MEMBERS)
    if _all_faults(options, nodes):
        found.append(OLDER_DISK)
    if _may_have_pulses(options, nodes):
        found.append(MOVE_LEADER)
    return found


def _may_have_pulses(options: Options, nodes: int) -> bool:
    return options.protocol == "raft" and _all_faults(options, nodes) and not options.themes


def _all_faults(options: Options, nodes: int) -> bool:
    """Whether a plan may have any fault, so that themes, changes of the members and so on are added to some plans."""
    return not (options.kinds or options.without or subjects.protocol(options.protocol).vital) and nodes > 2


def _topology(rng: Random, plan: Plan, options: Options) -> Topology:
    """Returns the cluster of a plan. The nodes that faults may damage are drawn."""
    subject = subjects.protocol(options.protocol)
    names, places = plan.node_names, PowerTree(plan.power_paths).places()
    members = plan.founders or plan.nodes
    max_damaged = plan.nodes if options.over_budget else subject.budget(members)
    # The protocol needs the first `subject.vital` nodes for progress, so these must stay undamaged, also with `over_budget`.
    expendable = names[subject.vital :]
    damageable = rng.sample(expendable, min(max_damaged, len(expendable)))
    # Byzantine nodes are chosen among the damageable nodes, so both count towards the same budget.
    for name in options.strategies:
        if subject.byzantine and name not in subject.strategy_names:
            raise FaultError(f"no strategy {name!r}; {suggest(name, subject.strategy_names)}")
    liars = damageable[: subject.liars(members)]
    return Topology(names, places, damageable, liars, options.strategies or subject.strategy_names)


def _with_shortcuts(plan: Plan) -> Plan:
    """Switch on each of the settings that save CPU time, in half of the runs. Real clusters use all of them. For BFT, also
    draw the schedule of leaders and the rule for slow members."""
    rng = Streams(plan.seed).fresh("shortcuts")
    settings = {**plan.settings, "hash": rng.choice((SHA256, BLAKE3))}
    timing = dict(plan.timing)
    if plan.protocol == "bft":
        timing |= {"linger": rng.choice((0, 0, 2_000, 20_000)), "deferred_bytes": rng.choice((0, 4096))}
        # The schedule of leaders: by names throughout, by domains from the first block, or switched during the run.
        switch_height = rng.choice((None, 1, 1, rng.randrange(2, 60)))
        if switch_height is not None:
            timing["switch_height"] = switch_height
            probation_height = rng.choice((None, 1, 1, rng.randrange(2, 90)))
            if probation_height is not None:
                timing["probation_height"] = probation_height
        if switch_height == 1 and rng.random() < 0.5:
            timing["probation_from_start"] = 1
        if rng.random() < 0.3:  # in all runs, probes would make a campaign much slower
            timing["probe"] = rng.choice((50_000, 150_000))
            # With a tiny margin, almost any fault makes members give up their turns.
            timing["slow"] = rng.choice((100, 8_000))
    return replace(plan, settings=settings, timing=timing)


def _damaged(plan: Plan) -> list[str]:
    """Returns the nodes that may never start again. Faulty memory does not do that."""
    faults = [fault for fault in plan.schedule if KINDS[fault.kind].damages and fault.kind != "memory"]
    values = {value for fault in faults for value in fault.params.values() if type(value) is str}
    return sorted(values.intersection(plan.node_names))


def _with_combined_features(plan: Plan, rng: Random, members: bool) -> Plan:
    """Combine the features of Raft, see `COMBINED_FEATURES_SHARE`. `members`: the members change in any case."""
    plan = replace(plan, rounds=ROUNDS)
    if rng.random() < 0.5:
        plan = _with_votes(plan, rng.choice((2, 3)))
    if rng.random() < 0.5:
        plan = _with_commit_domains(plan, rng.choice((2, 3)))
    if rng.random() < 0.5:
        plan = _with_witnesses(plan, share=1.0)
    if rng.random() < 0.5:
        priorities = tuple(rng.randint(1, 3) for _ in range(plan.nodes))
        plan = replace(plan, priorities=priorities, timing={**plan.timing, "settle": rng.choice((700_000, 2_000_000))})
    if members or rng.random() < 0.5:
        pace = rng.choice((30_000, 150_000, 500_000, 2_000_000))
        plan = _with_changes_of_members(plan, always=True, learners=rng.choice((0.5, 1.0)), pace=pace)
    return plan


def _with_witnesses(plan: Plan, share: float = WITNESSES_SHARE) -> Plan:
    """In a share of the runs, up to half of the nodes are witnesses. This is left out if a fault changes a node's memory: without
    a majority of nodes with a state, nobody could tell which of them is wrong."""
    rng = Streams(plan.seed).fresh("witnesses")
    if rng.random() >= share or any(fault.kind == "memory" for fault in plan.schedule):
        return plan
    return replace(plan, witnesses=rng.randint(1, max_witnesses(plan.nodes)))


def _with_other_quorums(plan: Plan) -> Plan:
    """In a share of the runs, each write must be on disks in several power domains, or the first node has several votes."""
    rng = Streams(plan.seed).fresh("commit domains")
    if rng.random() >= OTHER_QUORUMS_SHARE:
        return plan
    return (_with_votes if rng.random() < 0.3 else _with_commit_domains)(plan, rng.choice((2, 3)))


def _with_votes(plan: Plan, votes: int) -> Plan:
    """Give the first node several votes, unless it may be lost: the others might then be no quorum."""
    return plan if "n1" in _damaged(plan) else replace(plan, votes=votes)


def _with_commit_domains(plan: Plan, most: int) -> Plan:
    """Let each write need `most` power domains, or fewer if a whole domain may be lost."""
    names, damaged = plan.node_names, _damaged(plan)
    for count in range(most, 1, -1):
        changed = replace(plan, timing={**plan.timing, "commit_domains": count})
        if can_commit(voters_of(names), [name for name in names if name not in damaged], changed):
            return changed
    return plan


def _is_aimed(seed: int, options: Options, all_faults: bool) -> bool:
    if options.members:
        return False  # the sides of an attack are chosen for fixed members
    is_byzantine_plugin = is_plugin(options.protocol) and subjects.protocol(options.protocol).byzantine
    share = AIMED_SHARE_OF_BYZANTINE_PLUGINS if is_byzantine_plugin else AIMED_SHARE
    return options.kinds == (AIMED,) or (all_faults and Streams(seed).fresh(AIMED).random() < share)


def _aimed(plan: Plan, rng: Random, topology: Topology) -> Plan:
    """Replace the plan's schedule by attacks that follow the steps of the protocol. Other faults would only spoil their aim.
    Only `_with_pulses` may add some later."""
    # The built-in protocol has strategies that know its changes of view.
    attacks = drawing.draw(rng, topology, AIMED_ATTACKS, view_changes=is_plugin(plan.protocol))
    fault = Fault(0, AIMED, CALM_US, plan.duration, attacks)
    if topology.liars and is_plugin(plan.protocol):
        # Its time-outs may double without limit. With failed leaders right after an attack, no patience would be enough.
        plan = replace(plan, quorum=0)
    return replace(plan, schedule=(fault,), patience=drawing.PATIENCE_US, load=replace(plan.load, beat=0, sleep=0.0))


def _with_limp(plan: Plan, topology: Topology) -> Plan:
    """In a share of the runs, let one node limp for as long as a group of faults and the calm after it last."""
    rng = Streams(plan.seed).fresh(LIMP)
    if rng.random() >= LIMP_SHARE:
        return plan
    at = CALM_US + rng.randrange((WINDOWS - 1) * SPAN_US)
    fault = Fault(_unused_number(plan), LIMP, at, at + SPAN_US, KINDS[LIMP].draw(rng, topology))
    return replace(plan, schedule=_in_order(*plan.schedule, fault))


def _with_pulses(plan: Plan, share: float) -> Plan:
    """In a share of the runs, switch on the detection of slow leaders, and add a fault that slows the leader down."""
    rng = Streams(plan.seed).fresh("health")
    if rng.random() >= share:
        return plan
    # At a real node's 150 ms, most faults would be over before the rule acts.
    timing = {"pulse": rng.choice((40_000, 50_000, 70_000)), "slow": rng.choice((0, 1_000, 8_000, 8_000, 8_000))}
    if rng.random() < SICK_ROUNDS_SHARE:
        # On links with much jitter, a lower margin than the default may rightly call a healthy node slow.
        timing |= {"slow": 8_000 if timing["slow"] else 0, "settle": 300_000}
        plan = replace(plan, sick_rounds=tuple(rng.sample(SICK_ROUNDS, 2)))

    topology = Topology(plan.node_names, (), ())
    # With the longest delay, the leader answers an offer so late that the follower takes over without being asked.
    limp = {**KINDS[LIMP].draw(rng, topology), "node": "leader", "late": rng.choice((20_000, 60_000, 160_000))}
    wanted = [(LIMP, limp)]
    if rng.random() < 0.5:
        wanted.append((MOVE_LEADER, KINDS[MOVE_LEADER].draw(rng, topology)))
    faults = []
    for number, (kind, params) in enumerate(wanted, _unused_number(plan)):
        at = CALM_US + rng.randrange((WINDOWS - 1) * SPAN_US)
        faults.append(Fault(number, kind, at, at + SPAN_US, params))
    return replace(plan, timing={**timing, **plan.timing}, schedule=_in_order(*plan.schedule, *faults))


def _with_lonely_hub(plan: Plan) -> Plan:
    """In a share of the runs, add two partitions. The first cuts the link between the leader and one follower, the hub. The
    second leaves only the links between the hub and the other followers."""
    rng = Streams(plan.seed).fresh("hub")
    if rng.random() >= LONELY_HUB_SHARE:
        return plan
    at, number = CALM_US + rng.randrange(WINDOWS * SPAN_US - 2_000_000), _unused_number(plan)
    then = at + rng.randrange(10_000, 100_000)
    faults = [
        Fault(number, "partition", at, then, {"shape": "hub-link"}),
        Fault(number + 1, "partition", then, then + 1_800_000, {"shape": "hub-without-leader"}),
    ]
    return replace(plan, schedule=_in_order(*plan.schedule, *faults))


def _with_leader_out_of_reach(plan: Plan, topology: Topology) -> Plan:
    """In a share of the runs, cut the leader off from its clients, for long enough to meet a group of other faults."""
    rng = Streams(plan.seed).fresh(OUT_OF_REACH)
    if rng.random() >= OUT_OF_REACH_SHARE:
        return plan
    at = CALM_US + rng.randrange((WINDOWS - 1) * SPAN_US)
    fault = Fault(_unused_number(plan), OUT_OF_REACH, at, at + SPAN_US, KINDS[OUT_OF_REACH].draw(rng, topology))
    return replace(plan, schedule=_in_order(*plan.schedule, fault))


def _with_changes_of_members(plan: Plan, *, always: bool, sometimes: bool = True, **params: float) -> Plan:
    """Let the members of the cluster change during the run: `always`, or `sometimes` (in `MEMBERS_SHARE` of the runs). Not all
    nodes need to be members at the beginning. At any time, permanently damaged nodes are a minority of the members.
    `params`: parameters of the fault, instead of those that it draws."""
    rng = Streams(plan.seed).fresh("members")
    if not always and not (sometimes and rng.random() < MEMBERS_SHARE):
        return plan
    number = _unused_number(plan)
    # The cluster may shrink to one node. If the memory of that node were damaged, there would be no majority to repair it.
    others = [fault for fault in plan.schedule if fault.kind != "memory"]
    names, damaged = plan.node_names, _damaged(plan)
    changes = Fault(number, MEMBERS, CALM_US, plan.duration, {**KINDS[MEMBERS].draw(rng, Topology(names, (), damaged)), **params})
    founders = [count for count in range(1, plan.nodes + 1) if is_sound(names[:count], damaged, plan)]
    # With too many damaged nodes (`over_budget`), they are a majority of any members. All nodes are then members.
    return replace(plan, founders=rng.choice(founders or [plan.nodes]), schedule=_in_order(*others, changes))


def _operations(protocol: str) -> list[str]:
    """Returns the faults in which an operator asks for something that the cores of this protocol can do."""
    abilities = subjects.abilities(protocol)
    return [kind for kind, can in ((MEMBERS, abilities.changes_members), (MOVE_LEADER, abilities.moves_leadership)) if can]


def _with_operator(plan: Plan, options: Options, all_faults: bool) -> Plan:
    """In a share of a plugin's runs, let an operator change the members or move the leadership all the time."""
    rng = Streams(plan.seed).fresh("operator")
    kinds = [kind for kind in _operations(options.protocol) if rng.random() < OPERATOR_SHARE and all_faults]
    if options.members and MEMBERS not in kinds:
        kinds.append(MEMBERS)
    topology = Topology(plan.node_names, (), ())
    faults = [
        Fault(number, kind, CALM_US, plan.duration, KINDS[kind].draw(rng, topology))
        for number, kind in enumerate(kinds, _unused_number(plan))
    ]
    schedule = _in_order(*plan.schedule, *faults)
    if any(fault.kind == MEMBERS for fault in schedule):
        # We do not know through which members a plugin gets to those that were asked for, so it might come to need any node.
        schedule = tuple(fault for fault in schedule if not KINDS[fault.kind].damages)
    return replace(plan, schedule=schedule)


def _within_declared_drift(plan: Plan) -> Plan:
    """If the protocol has declared a limit, each clock that drifts does so by exactly that much."""
    most = subjects.protocol(plan.protocol).max_drift_ppm
    if most is None:
        return plan
    schedule = [
        replace(fault, params={"ppm": [most if ppm > 0 else -most for ppm in fault.params["ppm"]]})
        if fault.kind == "drift"
        else fault
        for fault in plan.schedule
    ]
    return replace(plan, schedule=tuple(schedule), drift=min(plan.drift, most))


def _may_change_committee(options: Options, nodes: int) -> bool:
    """Whether some seeds change the committee although the user has not asked for it. They need more nodes than others."""
    return _all_faults(options, nodes) and not (options.nodes or options.over_budget or options.themes)


def _changes_committee(seed: int, options: Options, nodes: int, share: float) -> bool:
    if options.protocol != "bft":
        return False
    if options.members:
        return True
    is_drawn = Streams(seed).fresh(COMMITTEE).random() < share
    return is_drawn and _may_change_committee(options, nodes) and not _is_aimed(seed, options, all_faults=True)


def _with_changes_of_committee(plan: Plan, topology: Topology, options: Options) -> Plan:
    """Let operators change the committee all the time. In half of the runs, a Byzantine node attacks that or runs twice."""
    rng = Streams(plan.seed).fresh("changes of the committee")
    wanted = [COMMITTEE]
    liars = [fault.params["node"] for fault in plan.schedule if KINDS[fault.kind].lies]
    # These faults would leave no time for the strategies that the plan has already.
    if topology.liars and not options.kinds and rng.random() < (0.3 if liars else 0.7):
        wanted.append(rng.choice((USURPER, USURPER, USURPER, twins.KIND)))
    topology = replace(topology, liars=liars or topology.liars)
    faults = [
        Fault(number, kind, CALM_US, plan.duration, KINDS[kind].draw(rng, topology))
        for number, kind in enumerate(wanted, _unused_number(plan))
        if kind == COMMITTEE or kind not in options.without
    ]
    return replace(plan, schedule=_in_order(*plan.schedule, *faults))


def _themed(plan: Plan, rng: Random, topology: Topology, themes: Themes) -> Plan:
    """Replace the plan's schedule by a theme, which may also change its settings."""
    begins = [CALM_US + window * SPAN_US for window in range(WINDOWS)]
    theme = rng.choice(themes.draws)(rng, topology, begins)
    return replace(
        plan,
        schedule=_in_order(*theme.faults),
        timing={**plan.timing, **theme.timing},
        settings={**plan.settings, **theme.settings},
        weather=replace(plan.weather, **theme.weather),
        load=replace(plan.load, **theme.load),
    )


def _enabled(rng: Random, topology: Topology, options: Options) -> list[str]:
    """Choose the kinds of faults for one seed: about half of those that are allowed. If any are allowed, at least one is
    chosen."""
    known = _allowed(topology, options)
    return [name for name in known if rng.random() < 0.5] or [rng.choice(known)] if known else []


def _allowed(topology: Topology, options: Options) -> list[str]:
    """Returns the kinds of faults that the options and the protocol allow in the schedule of a plan."""
    known = [name for name in (options.bare_kinds or KINDS) if name not in options.without]
    if not (options.kinds and subjects.protocol(options.protocol).changes_members):
        possible = _operations(options.protocol) if options.kinds else []
        known = [name for name in known if name not in plan_kinds("raft only") or name in possible]
    known = [name for name in known if name not in plan_kinds("changes the committee")]
    if not options.kinds:
        left_out = {*plan_kinds("on request"), *subjects.protocol(options.protocol).left_out}
        left_out |= {*_beyond_declared_drift(options.protocol)}
        known = [name for name in known if name not in left_out]
    if not topology.liars:
        known = [name for name in known if not KINDS[name].lies]
    if not topology.damageable:
        known = [name for name in known if not KINDS[name].damages]
    return known


def _beyond_declared_drift(protocol: str) -> tuple[str, ...]:
    most = subjects.protocol(protocol).max_drift
    if most is None:
        return ()
    return ("jump",) if most else ("jump", "drift")


def _schedule(rng: Random, topology: Topology, enabled: list[str]) -> list[Fault]:
    """Draw one to three faults for each window, from the enabled kinds."""
    faults: list[Fault] = []
    if not enabled:
        return faults
    weights = [IN_PLANS[name].weight if name in IN_PLANS else 1 for name in enabled]  # a plugin's kind has no entry
    for window in range(WINDOWS):
        begin = CALM_US + window * SPAN_US + rng.randrange(300_000)
        for _ in range(rng.choice((1, 1, 2, 3))):
            kind = KINDS[rng.choices(enabled, weights)[0]]
            at = begin + rng.choice((0, rng.randrange(400_000)))
            until = at + rng.randrange(500_000, 2_200_000)
            faults.append(Fault(len(faults), kind.name, at, until, kind.draw(rng, topology)))
    return faults


def _in_order(*faults: Fault) -> tuple[Fault, ...]:
    return tuple(sorted(faults, key=lambda fault: fault.at))


def _unused_number(plan: Plan) -> int:
    return max((fault.number for fault in plan.schedule), default=-1) + 1


# --------------------------------------------------------------------------------------------------- what operators do to disks
# Each function has its own random stream, so it leaves the rest of a plan, and all other plans, as they are.

NO_REBOOT_SHARE: Final = 0.6
"""Share of the failing writes and fsyncs after which only the process is restarted."""
OLDER_DISK_SHARE: Final = 0.08
"""Share of the runs in which a follower restarts on an older copy of its disk, besides the other faults."""
BLACKOUT_SHARE: Final = 0.2
"""Of Raft's runs without damage and with fixed members, the share with an older or fresh disk after a blackout."""
BFT_BLACKOUT_SHARE: Final = 0.5
"""The same for BFT, where few runs have neither damage nor lies."""
STAMPS_PULSE_US: Final = 50_000
"""The time between two probes in such a run. The nodes must get to know a disk well within the fault's `met`."""
DECLARED_SHARE: Final = 0.8
"""Share of the wiped disks of BFT members that the operator declares lost."""
REJOINS_SHARE: Final = 0.3
"""Share of the BFT runs in which members lose their disks again and again, besides the other faults."""
_JOURNAL_PARTS: Final = ("segment header", "segment state", "batch header", "batch records")
"""Rot in these parts is found at the next start. In others it may be found when the cluster cannot spare the member."""
_AGAINST_REJOINS: Final = ("rewind", "rewind", "rewind", "equivocate", "stale", "state liar", "lies about reads", "whimsical")
"""Strategies of the Byzantine member in these runs."""


def _with_process_restarts(plan: Plan) -> Plan:
    """Let some of the plan's disk errors be followed by a restart of the process alone."""
    rng = Streams(plan.seed).fresh("reboots")
    rebooting = [name for name, entry in IN_PLANS.items() if "reboot" in (entry.params or ())]
    schedule = [
        replace(fault, params={**fault.params, "reboot": False})
        if fault.kind in rebooting and rng.random() < NO_REBOOT_SHARE
        else fault
        for fault in plan.schedule
    ]
    return replace(plan, schedule=tuple(schedule))


def _with_blackout(plan: Plan) -> Plan:
    """In a share of the runs, a node returns from a blackout with an older disk, or with that of a new installation."""
    rng = Streams(plan.seed).fresh("older disk after a blackout")
    share = BLACKOUT_SHARE if plan.protocol == "raft" else BFT_BLACKOUT_SHARE
    if rng.random() >= share or plan.founders not in (0, plan.nodes):
        return plan
    if any(KINDS[fault.kind].damages or KINDS[fault.kind].lies or fault.kind == MEMBERS for fault in plan.schedule):
        return plan

    params: Params = {
        "node": rng.choice(plan.node_names),
        "blackout": True,
        "met": rng.choice((0, 500_000, 500_000)),
        "late": rng.choice((0, 150_000, 700_000, 700_000)),
    }
    kind = rng.choice((OLDER_DISK, OLDER_DISK, "wipe"))
    if kind == OLDER_DISK:
        params |= {"age": rng.choice((10_000, 200_000, 600_000)), "rest": rng.choice((1_000, 100_000))}
    fault = Fault(_unused_number(plan), kind, CALM_US, plan.duration, params)
    plan = replace(plan, schedule=_in_order(*plan.schedule, fault))

    if plan.protocol == "raft":
        return _with_stamps(plan)
    return replace(plan, over_budget=plan.over_budget or rng.random() < 0.5)


def _with_stamps(plan: Plan) -> Plan:
    """Let Raft's nodes send probes, as real ones always do, because these carry what they remember of each other's disks."""
    return replace(plan, timing={"pulse": STAMPS_PULSE_US, "slow": 0, **plan.timing})


def _with_older_disk(plan: Plan, topology: Topology) -> Plan:
    """In a share of the runs, give one of the nodes that may be damaged an older disk. The fault waits for a suitable moment,
    so it lasts until the end of the schedule."""
    rng = Streams(plan.seed).fresh("older disk")
    if rng.random() >= OLDER_DISK_SHARE or not topology.damageable:
        return plan
    if any(KINDS[fault.kind].damages and fault.params.get("node") not in topology.damageable for fault in plan.schedule):
        return plan  # a theme damages another node, and one more may be too many
    at = rng.randrange(CALM_US, plan.duration // 2)
    fault = Fault(_unused_number(plan), OLDER_DISK, at, plan.duration, KINDS[OLDER_DISK].draw(rng, topology))
    return _with_stamps(replace(plan, schedule=_in_order(*plan.schedule, fault)))


def _rejoin_params(rng: Random) -> Params:
    return {"rejoin": True, "cuts": rng.choice((0, 0, 1, 3, 8))}


def _with_declared_wipes(plan: Plan) -> Plan:
    """Let most BFT members whose disks are wiped rejoin."""
    rng = Streams(plan.seed).fresh("declared wipes")
    schedule = [
        replace(fault, params={**fault.params, **_rejoin_params(rng)})
        if fault.kind == "wipe" and rng.random() < DECLARED_SHARE
        else fault
        for fault in plan.schedule
    ]
    return replace(plan, schedule=tuple(schedule))


def _with_rejoins(plan: Plan, topology: Topology) -> Plan:
    """In a share of the runs, two to four disks of BFT members are lost, damaged or restored. Each of these faults waits until
    the cluster can spare the member. In half of these runs, another member is Byzantine all the time."""
    rng = Streams(plan.seed).fresh("rejoins")
    if rng.random() >= REJOINS_SHARE:
        return plan
    wanted: list[tuple[str, int, Params]] = []
    byzantine = {fault.params["node"] for fault in plan.schedule if KINDS[fault.kind].lies}
    if topology.liars and not byzantine and rng.random() < 0.5:
        byzantine = {topology.liars[0]}
        wanted.append(("byzantine", CALM_US, {"node": topology.liars[0], "variant": rng.choice(_AGAINST_REJOINS)}))
    victims = [name for name in topology.nodes if name not in byzantine]
    damaged = {fault.params["node"] for fault in plan.schedule if KINDS[fault.kind].damages and "rejoin" not in fault.params}
    if len(damaged) >= len(topology.damageable):  # the cluster will never be able to spare another member
        victims = [name for name in topology.nodes if name in damaged]
    for _ in range(rng.randint(2, 4)):
        kind = rng.choice(("wipe", "rot", OLDER_DISK))
        params = {**KINDS[kind].draw(rng, topology), "node": rng.choice(victims), **_rejoin_params(rng)}
        if kind == "rot":
            params["variant"] = rng.choice(_JOURNAL_PARTS)
        wanted.append((kind, rng.randrange(CALM_US, plan.duration - 1_500_000), params))
    first = _unused_number(plan)
    faults = [Fault(number, kind, at, plan.duration, params) for number, (kind, at, params) in enumerate(wanted, first)]
    return replace(plan, schedule=_in_order(*plan.schedule, *faults))
