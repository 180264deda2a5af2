"""What a grid may vary, the scenarios that it makes, and what it refuses before the first run."""

import tomllib
from pathlib import Path
from typing import Any

import pytest

from sim.drill.run import DrillOptions
from sim.grid import axes, cells, run_grid
from sim.scenario.scenario import ScenarioError

SCENARIO = """
seconds = 4
cluster = { protocol = "bft", nodes = 4, domains = 4 }
workload = { machine = "kv" }
liars = [{ node = "n1", strategy = "silent" }]
faults = [
    { at_s = 1, for_s = 1, kind = "pause", node = "n1", progress = false },
    { at_s = 3, for_s = 1, kind = "partition", pairs = ["n1>n2"] },
]
"""


def cells_of(*arguments: str) -> list[cells.Cell]:
    base = tomllib.loads(SCENARIO)
    return cells.cells_of(base, axes.axes_of(axes.parse(arguments), base), 1)


def tables_of(*arguments: str) -> list[dict[str, Any]]:
    return [tomllib.loads(cell.text) for cell in cells_of(*arguments)]


def test_values_are_read_as_in_toml_but_texts_need_no_quotes() -> None:
    assert axes.parse(['a=1, 2.5,1e+3,true,bridge:out,none,"none","x,y"', 'b=["n1>n2","n2>n1"],[n1,n2]', "c+d=4,7+none"]) == {
        "a": [1, 2.5, 1000.0, True, "bridge:out", None, "none", "x,y"],
        "b": [["n1>n2", "n2>n1"], ["n1", "n2"]],
        "c+d": [4, (7, None)],
    }


def test_every_combination_is_a_cell_and_joined_keys_vary_together() -> None:
    made = [tables["cluster"] for tables in tables_of("cluster.nodes+cluster.domains=5,7+3", "cluster.timing.round_ms=100,200")]
    found = [(cluster["nodes"], cluster["domains"], cluster["timing"]["round_ms"]) for cluster in made]
    assert found == [(5, 5, 100), (5, 5, 200), (7, 3, 100), (7, 3, 200)]


def test_none_restores_a_default_or_leaves_out_a_table_that_needs_the_key() -> None:
    (tables,) = tables_of("liars.1.strategy=none", "faults.1.progress=none", "cluster.nodes=none")
    assert "liars" not in tables
    assert "nodes" not in tables["cluster"]
    assert tables["faults"][0] == {"at_s": 1, "for_s": 1, "kind": "pause", "node": "n1"}


def test_a_fault_keeps_its_number_if_an_earlier_one_is_left_out() -> None:
    without, both = cells_of("faults.1.kind=none,kill", "faults.2.for_s=9")
    assert [(fault["kind"], fault["for_s"]) for fault in tomllib.loads(without.text)["faults"]] == [("partition", 9)]
    assert (without.numbers["faults"], both.numbers["faults"]) == ([2], [1, 2])


def test_a_cell_does_not_demand_the_cut_that_it_leaves_out() -> None:
    base = {"cuts": [{"at_s": 1, "dark_s": 1, "domain": "leader"}], "require": {"leader_cut": True, "max_outage_ms": 500}}
    without, with_cut = cells.cells_of(base, axes.axes_of({"cuts.1.dark_s": [None, 2]}, base), 1)
    assert tomllib.loads(without.text) == {"require": {"max_outage_ms": 500, "min_cuts": 0}}
    assert tomllib.loads(with_cut.text)["require"] == base["require"]


def test_the_next_number_adds_a_table() -> None:
    without, added = tables_of("cuts.1.at_s+cuts.1.dark_s+cuts.1.domain=none,1+2+A")
    assert "cuts" not in without
    assert added["cuts"] == [{"at_s": 1, "dark_s": 2, "domain": "A"}]


def test_values_that_look_alike_in_a_path_get_different_folders() -> None:
    names = [cell.folder_name for cell in cells_of("title=../a,..-a,/a")]
    assert len(set(names)) == 3
    assert not any("/" in name or name.startswith(".") for name in names)


def test_another_system_is_not_held_to_the_time_limits_of_a_shipped_scenario() -> None:
    assert "max_outage_ms" in cells.base_of("blackout", DrillOptions())["require"]
    assert "max_outage_ms" not in cells.base_of("blackout", DrillOptions(system="etcd"))["require"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("cluster.nodes", "write KEY=A,B"),
        ("cluster.nodes=4,", "has an empty value"),
        ("cluster.nodes=4,4", "has the value 4 twice"),
        ("cluster.nodes=4 cluster.nodes=5", "cluster.nodes is varied twice"),
        ("cluster.nodes=4 cluster.domains+cluster.nodes=4", "cluster.nodes is varied twice"),
        ("cluster.nodes+cluster.domains=4+4+4", "one for each of the 2"),
        ("cluster.node=4", "'cluster.node' is no key of a scenario; did you mean 'cluster.nodes'"),
        ("nodes=4", "did you mean 'cluster.nodes'"),
        ("cluster.timing.round=4", "did you mean 'cluster.timing.round_ms'"),
        ("faults.for_s=4", r"did you mean 'faults.\d.for_s'"),
        ("faults.0.for_s=4", "has 2 of .*counted from 1"),
        ("faults.4.for_s=4", "faults.3 adds one"),
        ("liars.1=none", "is a table; vary one of its keys, such as liars.1.node"),
        ("cluster.nodes=4,99", "^with cluster.nodes=99: cluster.nodes: is 99; it must be from 1 to 25"),
        ("cluster.nodes=4,3", "^with cluster.nodes=3: .*domains"),
        ("cluster.protocol=bft,raft", "^with cluster.protocol=raft: .*liars"),
        ("liars.1.strategy=equivocat", "^with liars.1.strategy=equivocat: .*equivocate"),
        ("seconds=nan", "^with seconds=nan: "),
        ("cluster.storage.reserve_bytes=1000000", "no setting of simulated runs"),
        ("cluster.protocol+liars.1.node+cluster.timing.election_ms=raft+none+50", "more than twice timing.heartbeat_ms"),
        ("cluster.protocol+liars.1.node+cluster.storage.commit_domains=raft+none+5", "members are only in A, B, C, D"),
        ("writes.per_s=10,20", "writes.per_s would have no effect"),
        (f"seconds={','.join(map(str, range(700)))}", "are 2,100 runs, and a grid may have 2,000"),
    ],
    ids=lambda text: text[:40],
)
def test_bad_input_is_refused_before_anything_is_written(tmp_path: Path, arguments: str, message: str) -> None:
    (tmp_path / "mine.toml").write_text(SCENARIO)
    with pytest.raises(ScenarioError, match=message):
        run_grid(tmp_path / "mine.toml", axes.parse(arguments.split()), out=tmp_path / "out")
    assert not (tmp_path / "out").exists()


def warnings_of(*arguments: str, world: str = "virtual") -> str:
    return "\n".join(cells.check(cells_of(*arguments), DrillOptions(world=world)).warnings)


@pytest.mark.parametrize(
    "argument", ["cluster.timing.election_ms=90", "cluster.timing.fresh_ms=250", "cluster.storage.commit_domains=2"]
)
def test_a_setting_that_real_nodes_refuse_is_refused_for_them_and_a_warning_in_a_simulation(argument: str) -> None:
    with pytest.raises(ScenarioError, match=argument.removeprefix("cluster.").partition("=")[0]):
        warnings_of(argument, world="local")
    assert "real nodes refuse it" in warnings_of(argument)


@pytest.mark.parametrize(
    ("argument", "reason"),
    [
        ("cluster.timing.election_ms=200,400", "the protocol bft does not use it"),
        ("cluster.timing.session_ttl_s=1,2", "sessions do not expire"),
        ("faults.1.wait_for_failover_s=1,2", "nothing waits for a failover"),
        ("require.max_outage_ms=100,200", "named or judged"),
        ("protections.cheaper=true,false", "about rank requests"),
        ("cluster.cold_s=1,2", "rank_per_s is 0"),
        ("seconds=1,2", "the load outlasts"),
        ("workload.clients=none,6", "give the same scenario"),
    ],
)
def test_a_key_without_an_effect_is_reported(argument: str, reason: str) -> None:
    assert reason in warnings_of(argument)


@pytest.mark.parametrize(
    "argument",
    ["cluster.timing.round_ms=100,200", "cluster.storage.snapshot_bytes=70000,90000", "require.max_outage_ms=100", "seconds=4,9"],
)
def test_a_key_with_an_effect_and_a_stated_limit_are_not_reported(argument: str) -> None:
    assert not warnings_of(argument)


def test_only_the_cells_in_which_a_key_has_no_effect_are_named() -> None:
    said = warnings_of("cluster.protocol+liars.1.node=raft+none,bft+n1", "cluster.timing.round_ms=100,200")
    assert "cluster.protocol=raft" in said
    assert "cluster.protocol=bft" not in said


def test_a_limit_of_a_shipped_scenario_is_not_the_users_and_prevents_no_run() -> None:
    base = cells.base_of("blackout", DrillOptions())
    varied = axes.axes_of({"writes.per_s": [220, 0.1], "require.max_quality_change": [0.5]}, base)
    usual, sparse = cells.cells_of(base, varied, 1, shipped=cells.is_shipped("blackout"))
    assert usual.stated == sparse.stated == ("max_quality_change",)
    assert ("max_outage_ms" in usual.text, "max_outage_ms" in sparse.text) == (True, False)
    assert "max_outage_ms" in cells.cells_of(base, varied, 1)[1].stated


def test_real_processes_never_run_side_by_side(tmp_path: Path) -> None:
    with pytest.raises(ScenarioError, match="one drill at a time"):
        run_grid("quick", {"cluster.nodes": [3]}, world="local", jobs=2, out=tmp_path)
