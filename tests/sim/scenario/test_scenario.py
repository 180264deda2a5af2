"""Tests of scenario files: all shipped ones can be loaded, and errors name the place of a mistake and the correction."""

from dataclasses import replace
from pathlib import Path

import pytest

from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError
from sim.scenario.tables import DAY, ClusterShape, serving_of

BRIDGE = 'kind = "partition"\nshape = "bridge"'


BFT = '[cluster]\nprotocol = "bft"\nnodes = 4\ndomains = 4\n'
LIAR = '[[liars]]\nnode = "n2"\nstrategy = "equivocate"\n'


def fault(keys: str, at_s: float = 1, for_s: float = 4) -> str:
    return f"[[faults]]\nat_s = {at_s}\nfor_s = {for_s}\n{keys}\n"


def cut(domain: str, at_s: float = 1, dark_s: float = 2) -> str:
    return f'[[cuts]]\nat_s = {at_s}\ndark_s = {dark_s}\ndomain = "{domain}"\n'


def test_a_node_with_the_smallest_capacity_above_zero_never_answers() -> None:
    plan = replace(scenario.load("quick"), cluster=ClusterShape(rank_per_s=5e-324))

    assert serving_of(plan)["model_us"] > DAY * 1e6


@pytest.mark.parametrize("name", scenario.names())
def test_every_built_in_scenario_loads_and_has_a_fault(name: str) -> None:
    plan = scenario.load(name)
    assert plan.name == name
    assert plan.cuts or plan.faults or plan.liars
    assert plan.require.min_cuts <= len(plan.cuts)


def test_the_default_scenario_cuts_the_power_of_every_domain_and_compares_the_ranking_quality() -> None:
    plan = scenario.load("default")
    assert plan.compare_with_reference
    assert plan.writes.per_s >= 200
    assert {cut.domain for cut in plan.cuts} == {"leader", "untouched"}
    assert sum(cut.trap for cut in plan.cuts) >= 1


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[writes]\nbach = 4", "writes.bach: is not a known key; did you mean 'batch'"),
        ("[writes]\nper_s = -1", "writes.per_s: is -1; it must be from 0.1 to 10000"),
        ("[writes]\nper_s = nan", "per_s: is nan; it must be from 0.1 to 10000"),
        ("[writes]\nbatch = 1.5", "batch: is 1.5; it must be an integer"),
        ("[writes]\nbatch = true", "batch: is true; it must be an integer"),
        ("[[cuts]]\nat_s = 1", "cuts[1].dark_s: is missing; cuts[1].domain: is missing"),
        ('[[cuts]]\nat_s = 2\ndark_s = 1\ndomain = "A"\n[[cuts]]\nat_s = 1\ndark_s = 1\ndomain = "B"', "sorted by at_s"),
        ("[rank]\nany = 0.9", "must add up to 1"),
        ("cuts = 3", "cuts: is 3; it must be tables written as [[cuts]]"),
        ("faults = 3", "faults: is 3; it must be tables written as [[faults]]"),
        ('[workload]\nmachine = "kvs"', "'kvs' is not known; did you mean 'kv'? it must be 'ranking' or 'kv' or 'module:Class'"),
        ('[workload]\nmachine = "kv"', "a load by [workload] needs an end"),
        ('[workload]\nany = 0.9', "[workload] any + bounded + linearizable must add up to 1"),
        ('[workload]\nread = 1.5', "read: is 1.5; it must be from 0 to 1"),
        ('[workload]\nmachine = "kv"\nkeys = 0', "keys: is 0; it must be from 1 to 10000"),
        ("[[faults]]\nat_s = 1", "faults[1].for_s: is missing; faults[1].kind: is missing"),
        (fault('kind = "partiton"'), "faults[1].kind: unknown kind 'partiton'; did you mean 'partition'?"),
        (fault('kind = "clog"'), "only plans of the simulator can have 'clog'; scenarios have partition, loss"),
        (fault('kind = "outage"'), "write 'outage' as a table [[cuts]]"),
        (fault('kind = "partition"'), "a partition needs a shape (one, leader, "),
        (fault('kind = "partition"\nshape = "brigde"'), "no partition shape 'brigde'; did you mean 'bridge'?"),
        (fault('kind = "partition"\nshape = "bridge:up"'), "a direction is 'out' or 'in'"),
        (fault('kind = "partition"\nshape = "bridge"\npairs = ["n1>n2"]'), "give shape or pairs, not both"),
        (fault('kind = "partition"\npairs = ["n1-n2"]'), "'n1-n2' is not a direction; write sender>receiver"),
        (fault('kind = "partition"\npairs = ["n1>n6"]'), "two of n1, n2, n3, n4, n5, leader, outside"),
        (fault('kind = "partition"\npairs = ["n1>n1"]'), "is not a direction"),
        (fault('kind = "partition"\npairs = [3]'), "faults[1].pairs[1]: is 3; it must be a string"),
        (fault('kind = "partition"\nshape = "bridge"\ndelay_ms = 3'), "delay_ms is only for delay, hang, slow_disk, not"),
        (fault('kind = "pause"\nshape = "bridge"'), "shape is only for partition, "),
        (fault('kind = "pause"\nnode = "n9"'), "one of leader, follower, minority, any, majority, all, leader-domain, or some"),
        (fault('kind = "pause"\nnode = ["n1", "leader"]'), "or some of n1, n2, n3, n4, n5, A, B, C, not 'n1, leader'"),
        (fault('kind = "pause"\nnode = "byzantine"'), "the scenario has no [[liars]]"),
        (fault('kind = "damage"\nnode = "n1"\nvariant = "truncat"'), "did you mean 'truncate'"),
        ("stated = []", "stated: is not a known key"),
        (fault('kind = "kill"'), "node must be one of leader"),
        (fault('kind = "delay"'), "a delay needs delay_ms or jitter_ms"),
        (fault('kind = "rate"'), "a rate needs kbytes_per_s"),
        (fault('kind = "pause"\nnode = "any"', for_s=0), "for_s: is 0; it must be from 0.01 to 3600"),
        (fault('kind = "pause"\nnode = "any"', for_s=2) + "[require]\nmax_progress_ms = 2000", "for_s must be longer than"),
        (fault('kind = "pause"\nnode = "n1"', 5) + fault('kind = "pause"\nnode = "n1"', 1), "[[faults]] must be sorted"),
        (fault(BRIDGE, 1) + fault(BRIDGE, 4), "number 2 begins at 4 s, before number 1 ends at 5 s"),
        (fault('kind = "pause"\nnode = "A"', 1) + fault('kind = "kill"\nnode = "n2"', 4), "none is left for it"),
        ("cluster = 3", "cluster: is 3; it must be a table [cluster]"),
        ('[cluster]\nprotocol = "paxos"', "cluster.protocol: 'paxos' is not known; it must be 'raft' or 'bft' or 'module:Class'"),
        ("[cluster]\nlie = 1", '[cluster] stop and lie need protocol = "bft"'),
        ('[cluster]\nprotocol = "bft"\nnodes = 4\nstop = 2', "[cluster] too few members: 4, of which 2 may fail"),
        ('[cluster]\nprotocol = "bft"\nstop = 1.5', "cluster.stop: is 1.5; it must be an integer"),
        ("liars = 3", "liars: is 3; it must be tables written as [[liars]]"),
        (LIAR, "[[liars]] Raft does not tolerate Byzantine nodes"),
        (BFT + LIAR.replace("n2", "n9"), "[[liars]] there is no node 'n9'; there are: n1, n2, n3, n4"),
        (BFT + LIAR.replace("equivocate", "equivocal"), "no strategy 'equivocal'; did you mean 'equivocate'?"),
        (BFT + LIAR + LIAR, "a node can have only one strategy"),
        (BFT + LIAR + LIAR.replace("n2", "n3"), "this cluster tolerates 1"),
        (BFT + LIAR.replace("strategy", "startegy"), "liars[1].startegy: is not a known key; did you mean 'strategy'"),
        ("a = [", "not TOML"),
        ("x = " + "[" * 50_000, "not TOML: nested too deeply"),
        (".".join("a" * 50_000) + " = 1", "not TOML: nested too deeply"),
        ("x = " + "7" * 5_000, "not TOML: a number in it has too many digits"),
        ("evaluate_last = 0x" + "f" * 5_000, "evaluate_last: is a value that cannot be shown; it must be from 1 to 100000000"),
        ("x" * 5_000 + " = 1", "xxx...: is not a known key"),
        ("[cluster]\nnodes = 0", "cluster.nodes: is 0; it must be from 1 to 25"),
        ("[cluster]\nnodes = 1000", "nodes: is 1000; it must be from 1 to 25"),
        ("[cluster]\ndomains = 0", "domains: is 0; it must be from 1 to 25"),
        ("[cluster]\ndomains = 6", "[cluster] domains must be from 1 to the number of nodes, 5, not 6"),
        ("[cluster]\ntiming = 5", "cluster.timing: is 5; it must be a table"),
        ('[cluster]\ntiming = { election_ms = "x" }', "cluster.timing.election_ms: is 'x'; it must be an integer"),
        ("[cluster]\ntiming = { elction_ms = 200 }", "timing.elction_ms: is not a known key; did you mean 'election_ms'?"),
        ("[cluster]\ntiming = { election_ms = 0 }", "timing.election_ms: is 0; it must be from 3 to 600000"),
        ("[cluster]\nstorage = { platter = 1 }", "storage.platter: is not a known key"),
        ('[cluster]\nprotocol = "bft"\nnodes = 4\nstop = 9', "[cluster] 9 of 4 nodes may stop: none would be left"),
        ("[writes]\nper_s = 0", "per_s: is 0; it must be from 0.1 to 10000"),
        ("[writes]\nbatch = 0", "batch: is 0; it must be from 1 to 256"),
        ("[writes]\nbatch = 1000000", "batch: is 1000000; it must be from 1 to 256"),
        ("[rank]\nk = 0", "k: is 0; it must be from 1 to 1000"),
        ("[rank]\nper_s = 1e11", "per_s: is 100000000000.0; it must be from 0 to 10000"),
        ("[workload]\nclients = 100000", "clients: is 100000; it must be from 1 to 256"),
        ("seconds = inf", "seconds: is inf; it must be from 0 to 86400"),
        (fault('kind = "pause"\nnode = "any"', for_s=1e11), "for_s: is 100000000000.0; it must be from 0.01 to 3600"),
        ("[cluster]\nnodes = 1\ndomains = 1\n" + fault('kind = "pause"\nnode = "follower"'), "one of leader, any, majority"),
        (cut("A", dark_s=1e11), "cuts[1].dark_s: is 100000000000.0; it must be from 0.01 to 3600"),
        (cut("A", dark_s=0), "dark_s: is 0; it must be from 0.01 to 3600"),
        (cut("Z"), "[[cuts]] number 1: domain must be one of leader, untouched, all, A, B, C, not 'Z'"),
        (cut(""), "domain must be one of leader, untouched, all, A, B, C, not ''"),
        (cut("A", 1) + cut("A", 2), "[[cuts]] number 2 of 'A' begins at 2 s, before number 1 of 'A' ends at 3 s"),
        (cut("A", 1) + cut("all", 2), "number 2 of 'all' begins at 2 s, before number 1 of 'A' ends"),
        (cut("all", 1) + cut("leader", 2), "number 2 of 'leader' begins at 2 s, before number 1 of 'all' ends"),
        (r'name = "a\u0000b"', "is invalid; it must be at most 80 letters"),
        ('name = "../../../tmp/t/evil"', "is invalid; it must be at most 80 letters"),
        ('name = ".hidden"', "name: '.hidden' is invalid"),
        ('name = ""', "is invalid; it must be at most 80 letters"),
        (f'name = "{"n" * 300}"', "is invalid; it must be at most 80 letters"),
        (r'title = "two\nlines"', "is invalid; it must be one line of at most 200 characters"),
    ],
)  # fmt: skip
def test_a_mistake_is_reported_with_its_place(tmp_path: Path, text: str, words: str) -> None:
    path = tmp_path / "s.toml"
    path.write_text(text, encoding="utf-8")
    with pytest.raises(ScenarioError) as caught:
        scenario.load(str(path))
    assert words in str(caught.value)
    assert str(path) in str(caught.value)
    assert len(str(caught.value)) < len(str(path)) + 400
    assert "\n" not in str(caught.value)


def test_an_unknown_name_is_answered_with_the_nearest_known_one() -> None:
    with pytest.raises(ScenarioError, match="did you mean 'quick'"):
        scenario.load("quikc")


def test_a_missing_file_says_so(tmp_path: Path) -> None:
    with pytest.raises(ScenarioError, match="cannot be read"):
        scenario.load(str(tmp_path / "none.toml"))


def test_a_path_that_is_no_text_file_or_too_large_is_refused(tmp_path: Path) -> None:
    binary, large = tmp_path / "binary.toml", tmp_path / "large.toml"
    binary.write_bytes(b"title = \x81\xfe")
    large.write_bytes(b"# " + b"x" * (1 << 20))
    for path, words in (
        (binary, "not UTF-8 text"),
        (large, "more than 1,048,576 bytes"),
        (tmp_path / ("n" * 300 + ".toml"), "file name too long"),
        (tmp_path, "not a file"),
        (Path("/dev/zero"), "not a file"),
        (binary / "s.toml", "not a directory"),
    ):
        with pytest.raises(ScenarioError, match=f"cannot be read: {words}"):
            scenario.load(str(path))
    with pytest.raises(ScenarioError, match="no scenario ''"):
        scenario.load("")


def test_a_scenario_without_a_name_gets_that_of_its_file_with_safe_characters(tmp_path: Path) -> None:
    path = tmp_path / "..my größtes & best.toml"
    path.write_text(cut("A"), encoding="utf-8")
    assert scenario.load(str(path)).name == "my-gr--tes---best"


def test_cuts_of_different_domains_may_overlap_and_a_domain_may_be_cut_again_after_its_power_is_back(tmp_path: Path) -> None:
    plan = written(tmp_path, cut("A", 1) + cut("B", 2) + cut("A", 3) + cut("leader", 4) + cut("all", 10))
    assert [item.domain for item in plan.cuts] == ["A", "B", "A", "leader", "all"]


def written(tmp_path: Path, text: str) -> scenario.Scenario:
    path = tmp_path / "s.toml"
    path.write_text(text, encoding="utf-8")
    return scenario.load(str(path))


@pytest.mark.parametrize(
    ("name", "other_name", "keys"),
    [
        ("disk stall", "hang", 'node = "n1"'),
        ("rot", "damage", 'node = "n1"'),
        ("capacity", "rate", "kbytes_per_s = 5"),
        ("hostile client", "hostile", ""),
    ],
)
def test_both_names_of_a_fault_mean_the_same(tmp_path: Path, name: str, other_name: str, keys: str) -> None:
    one, other = (written(tmp_path, fault(f'kind = "{kind}"\n{keys}')) for kind in (name, other_name))
    assert one == other
    assert one.faults[0].kind == other_name


def test_faults_of_different_kinds_may_overlap_and_short_ones_may_be_excused(tmp_path: Path) -> None:
    plan = written(
        tmp_path,
        fault('kind = "delay"\ndelay_ms = 5', 1, 10)
        + fault('kind = "partition"\npairs = ["leader>outside", "n2>n1"]', 2, 2)
        + fault('kind = "pause"\nnode = "any"\nprogress = false', 3, 1),
    )
    assert [item.kind for item in plan.faults] == ["delay", "partition", "pause"]
    assert plan.faults[1].pairs == ("leader>outside", "n2>n1")


def test_progress_is_required_during_faults_that_always_leave_a_quorum(tmp_path: Path) -> None:
    text = "".join(
        fault(keys, 10 * place)
        for place, keys in enumerate(
            [
                'kind = "partition"\nshape = "bridge:in"',
                'kind = "partition"\nshape = "everyone"',
                'kind = "partition"\npairs = ["n1>n2"]',
                'kind = "delay"\ndelay_ms = 5',
                'kind = "rate"\nkbytes_per_s = 5',
                'kind = "kill"\nnode = "leader"',
            ]
        )
    )
    assert [item.quorum for item in written(tmp_path, text).faults] == [True, False, False, True, False, True]


def test_without_cuts_the_default_requirements_on_cuts_do_not_apply(tmp_path: Path) -> None:
    plain = written(tmp_path, fault(BRIDGE))
    assert (plain.require.min_cuts, plain.require.leader_cut, plain.require.min_writes_per_s) == (0, False, 0)
    said = written(tmp_path, fault(BRIDGE) + "[require]\nmin_cuts = 2\n")
    assert said.require.min_cuts == 2
    both = written(tmp_path, fault(BRIDGE) + '[[cuts]]\nat_s = 1\ndark_s = 1\ndomain = "A"\n')
    assert both.require.min_cuts == 1


def test_the_scenario_bft_cuts_each_of_four_domains_and_requires_as_much_as_the_default() -> None:
    plan, raft = scenario.load("bft"), scenario.load("default")
    assert (plan.cluster.protocol, plan.cluster.nodes, plan.cluster.domains) == ("bft", 4, 4)
    assert len(plan.cuts) == plan.require.min_cuts == 4
    assert plan.writes == raft.writes
    assert plan.require.max_outage_ms == raft.require.max_outage_ms
    assert plan.compare_with_reference


def test_a_scenario_can_be_run_with_another_protocol() -> None:
    plan = scenario.with_protocol(scenario.load("quick"), "bft")
    assert plan.cluster.protocol == "bft"
    assert scenario.with_protocol(plan, "bft") is plan
    assert scenario.with_protocol(plan, "raft").cluster.protocol == "raft"


def test_a_scenario_with_only_byzantine_nodes_requires_no_cuts_and_needs_bft(tmp_path: Path) -> None:
    plan = written(tmp_path, BFT + LIAR)
    assert [(liar.node, liar.strategy) for liar in plan.liars] == [("n2", "equivocate")]
    assert (plan.require.min_cuts, plan.require.leader_cut) == (0, False)
    with pytest.raises(ScenarioError, match="Raft does not tolerate"):
        scenario.with_protocol(plan, "raft")


def test_the_scenario_bft_hybrid_cuts_every_domain_except_that_of_the_byzantine_node() -> None:
    plan = scenario.load("bft-hybrid")
    assert plan.cluster.committee is not None
    assert (plan.cluster.committee.quorum, plan.cluster.stop, plan.cluster.lie) == (4, 2, 1)
    assert len(plan.cuts) == plan.require.min_cuts == plan.cluster.nodes - len(plan.liars)


def test_progress_is_not_required_if_a_fault_leaves_only_half_of_an_even_number_of_nodes(tmp_path: Path) -> None:
    def required(nodes: int, keys: str) -> bool:
        plan = written(tmp_path, BFT.replace("4", str(nodes)).replace("bft", "raft") + fault(keys))
        return plan.faults[0].leaves_quorum(plan)

    one, half, bridge = (f'kind = "partition"\nshape = "{shape}"' for shape in ("one", "random-halves", "bridge"))
    kill, delay = 'kind = "kill"\nnode = "any"', 'kind = "delay"\ndelay_ms = 5'
    assert [required(4, keys) for keys in (one, half, bridge, kill, delay)] == [True, False, True, True, True]
    assert [required(2, keys) for keys in (one, half, kill, delay)] == [False, False, False, True]
    assert [required(3, keys) for keys in (one, half, bridge, kill, delay)] == [True] * 5


def test_with_bft_progress_is_required_during_faults_that_leave_a_quorum_of_honest_members(tmp_path: Path) -> None:
    def required(text: str, keys: str) -> bool:
        plan = written(tmp_path, text + fault(keys))
        return plan.faults[0].leaves_quorum(plan)

    one, half = 'kind = "partition"\nshape = "one"', 'kind = "partition"\nshape = "halves"'
    kill, delay = 'kind = "kill"\nnode = "any"', 'kind = "delay"\ndelay_ms = 5'
    six = BFT.replace("nodes = 4\ndomains = 4", "nodes = 6\ndomains = 6\nstop = 2\nlie = 1")
    assert required("", half)  # a majority of five Raft nodes remains
    assert [required(BFT, keys) for keys in (one, half, kill, delay)] == [True, False, True, True]
    # With four nodes, the Byzantine one is the only one that may fail. With six, another one may fail.
    assert [required(BFT + LIAR, keys) for keys in (one, kill, delay)] == [False, False, True]
    assert [required(six + LIAR, keys) for keys in (one, half, kill)] == [True, False, True]


@pytest.mark.parametrize("name", scenario.names())
def test_no_built_in_scenario_has_a_requirement_that_it_cannot_meet(name: str) -> None:
    assert scenario.why_unsatisfiable(scenario.load(name)) == ""
