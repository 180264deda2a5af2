"""Tests of BFT drills on virtual time: the same checks as with real processes, Byzantine nodes are detected, and the seed
determines everything."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from virtual_drills import explained, run

from consensus.bft import core as cores
from node.admin.errors import ClusterError
from sim.check.verdict import FAILED, PASSED, VOID, exit_code, sentence
from sim.drill.run import LANES
from sim.drill.view import ClientView
from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.byzantine.strategy import Strategy
from sim.scenario import scenario
from sim.virtual.drills import drill_world
from sim.virtual.drills.scenario_plan import plan_of
from sim.virtual.plan import dumps, loads
from sim.workload.synthetic import synthetic

pytestmark = pytest.mark.simulation

ROOT = Path(__file__).parents[3]

WORDS = ("one_word_a_round", "words_signed", "words_on_disk", "blame_on_liars")
"""Checks that exist only for BFT clusters."""


def made(folder: Path, text: str, seconds: float = 3, **cluster: int) -> scenario.Scenario:
    shape = {"nodes": 4, "domains": 4, **cluster}
    lines = "\n".join(f"{name} = {value}" for name, value in shape.items())
    head = f"""
seconds = {seconds}
[cluster]
protocol = "bft"
{lines}
timing = {{ round_ms = 100, idle_ms = 50 }}
[workload]
machine = "kv"
per_s = 150
"""
    path = folder / "made.toml"
    path.write_text(head + text, encoding="utf-8")
    return scenario.load(str(path))


def check(verdict: dict[str, Any], name: str) -> dict[str, Any]:
    (found,) = [item for item in verdict["checks"] if item["name"] == name]
    return dict(found)


def cut(at_s: float, domain: str, dark_s: float = 0.5, **more: str) -> str:
    lines = "".join(f"{name} = {value}\n" for name, value in more.items())
    return f'[[cuts]]\nat_s = {at_s}\ndark_s = {dark_s}\ndomain = "{domain}"\n{lines}'


def lying(node: str, strategy: str) -> str:
    return f'[[liars]]\nnode = "{node}"\nstrategy = "{strategy}"\n'


REQUIRE = "[require]\nmin_writes_per_s = 3\nmax_outage_ms = 2500\n"
"""Each client waits for its write before it starts the next one. So there are few requests while all nodes are dark."""


@pytest.mark.slow
def test_members_rejoin_after_a_lost_and_a_rotten_disk_and_are_then_needed(tmp_path: Path, without_trace: None) -> None:
    verdict = run(scenario.load("bft-disks"), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert check(verdict, "members_rejoined")["counted"] >= 2
    (outage_ms,) = verdict["write_outage_ms"]
    assert outage_ms < 1_000  # the domain is dark for 5 s


@pytest.mark.medium
def test_power_cuts_of_single_nodes_and_of_all_nodes_at_once_lose_nothing(tmp_path: Path, without_trace: None) -> None:
    cuts = cut(0.5, "leader", trap="true") + cut(1.5, "untouched") + cut(2.5, "all", trap="true")
    # No request is answered while all nodes are dark.
    plan = made(tmp_path, cuts + REQUIRE + "rank_requests_may_fail = 50\n")
    verdict = run(plan, tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert verdict["protocol"] == "bft"
    assert verdict["liars"] == []
    first, second, third = verdict["cuts"]
    assert first["leader_domain"]
    assert first["between_write_and_fsync"]
    assert second["domain"] != first["domain"]
    assert (third["domain"], third["nodes"]) == ("all", ["n1", "n2", "n3", "n4"])
    assert third["leader_domain"]
    assert third["unsynced_bytes_dropped"] > 0
    # A cut of a single node hardly delays writes. During a cut of all nodes no write is acknowledged.
    assert verdict["write_outage_ms"][1] < 450 < 500 <= verdict["write_outage_ms"][2]
    for name in WORDS[:3]:
        assert check(verdict, name)["counted"] > 100, name
    assert check(verdict, "digests_equal")["counted"] == 4
    assert check(verdict, "oracles_silent")["counted"] > 10


@pytest.fixture(scope="module")
def equivocated(tmp_path_factory: pytest.TempPathFactory) -> tuple[dict[str, Any], Path]:
    """The verdict and the folder of a run in which n2 equivocates."""
    base = tmp_path_factory.mktemp("liar")
    return run(made(base, lying("n2", "equivocate")), base / "run", command="again"), base


@pytest.mark.medium
def test_a_byzantine_node_is_reported_with_its_lies_and_evidence_and_its_own_state_is_not_checked(
    equivocated: tuple[dict[str, Any], Path],
) -> None:
    verdict, base = equivocated
    assert exit_code(verdict) == PASSED, explained(verdict)
    (liar,) = verdict["liars"]
    assert (liar["node"], liar["strategy"]) == ("n2", "equivocate")
    assert liar["lies"]["Vote"] + liar["lies"]["Proposal"] > 20
    written = json.loads((base / "run" / "cluster" / "nodes" / "n2" / "lies.json").read_text(encoding="utf-8"))
    assert written == {"strategy": "equivocate", "seed": 1, "lies": liar["lies"]}
    assert sorted(liar["evidence"]) == ["n1", "n3", "n4"]
    assert any(liar["evidence"].values())
    assert {piece["node"] for held in liar["evidence"].values() for piece in held} == {"n2"}
    assert check(verdict, "blame_on_liars")["counted"] > 0
    assert check(verdict, "digests_equal")["counted"] == 3
    assert sentence(verdict).startswith(f"Although Byzantine node n2 lied {sum(liar['lies'].values()):,} times")
    assert "byzantine" in (base / "run" / LANES).read_text(encoding="utf-8")


@pytest.mark.slow
def test_a_run_with_a_byzantine_node_depends_only_on_the_seed_also_in_another_process(
    equivocated: tuple[dict[str, Any], Path],
) -> None:
    _, base = equivocated
    (base / "fresh").mkdir()
    script = (
        "import sys; from pathlib import Path; from sim import scenario; from sim.drill import run as drill\n"
        "from sim.virtual.drills import drill_world\n"
        "drill_world.SHORT_S = 0.0\n"
        "drill.run(scenario.load(sys.argv[1]), 1, Path(sys.argv[2]), world='virtual', command='again')"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "77", "PYTHONPATH": str(ROOT)}
    arguments = [sys.executable, "-c", script, str(base / "made.toml"), str(base / "fresh")]
    subprocess.run(arguments, env=environment, check=True, timeout=60)
    for name in ("history.jsonl", "metrics.jsonl", "verdict.json"):
        assert (base / "run" / name).read_bytes() == (base / "fresh" / name).read_bytes(), name


@pytest.mark.medium
@pytest.mark.parametrize("strategy", [name for name in STRATEGIES if name != "equivocate"])
def test_a_drill_passes_whatever_strategy_a_byzantine_node_has(strategy: str, tmp_path: Path, without_trace: None) -> None:
    verdict = run(made(tmp_path, lying("n3", strategy), seconds=1.5), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert sum(verdict["liars"][0]["lies"].values()) > 0


@pytest.mark.medium
def test_a_run_is_void_if_the_byzantine_node_never_lied(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(STRATEGIES, "forge", Strategy)  # a strategy that changes nothing
    verdict = run(made(tmp_path, lying("n2", "forge"), seconds=1), tmp_path / "run")
    assert exit_code(verdict) == VOID
    assert verdict["void_reasons"] == [
        "the Byzantine node n2 (forge) never sent a message that an honest node would not have sent"
    ]


def remove_oracles(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let drills run without oracles, the checkers that watch a simulated run."""
    monkeypatch.setattr(drill_world, "oracles_of", lambda plan: ())


@pytest.mark.medium
@pytest.mark.parametrize("watched", [True, False])
def test_votes_that_are_sent_before_they_are_durable_are_caught_by_the_oracles_and_without_them_by_the_journals(
    watched: bool, tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    after = cores.BftCore._after

    def early(self: Any, now: int, out: Any) -> Any:
        found = after(self, now, out)
        out.now += out.wait
        out.wait.clear()
        return found

    monkeypatch.setattr(cores.BftCore, "_after", early)
    if not watched:
        remove_oracles(monkeypatch)
    cuts = "".join(cut(0.5 + 0.7 * turn, "ABCD"[turn], 0.3, trap="true") for turn in range(4))
    verdict = run(made(tmp_path, cuts + REQUIRE), tmp_path / "run")
    assert exit_code(verdict) == FAILED
    found = check(verdict, "oracles_silent" if watched else "words_on_disk")
    assert not found["passed"]
    assert ("round on its disk is" if watched else "that is not in its own journal") in found["detail"]


@pytest.mark.medium
def test_messages_that_were_signed_for_another_epoch_fail_the_checks_of_signatures(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drill_world, "EPOCH", 2)
    verdict = run(made(tmp_path, lying("n2", "equivocate"), seconds=1), tmp_path / "run")
    assert [item["name"] for item in verdict["checks"] if not item["passed"]] == ["words_signed", "blame_on_liars"]


FAULTS = """
[[faults]]
at_s = 0.5
for_s = 1.6
kind = "partition"
shape = "leader"

[[faults]]
at_s = 2.5
for_s = 1.6
kind = "kill"
node = "n3"

[require]
max_progress_ms = 1500
"""


@pytest.mark.slow
@pytest.mark.parametrize("liar", ["", lying("n4", "hasty")], ids=["all honest", "one lies"])
def test_progress_is_required_only_during_faults_that_leave_a_quorum_of_honest_members(
    liar: str, tmp_path: Path, without_trace: None
) -> None:
    verdict = run(made(tmp_path, liar + FAULTS), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    # If a fault hits the liar itself, the three honest members are still a quorum.
    leaves_quorum = [not liar or verdict["faults"][0]["leader"] == "n4", not liar]
    assert [fault["progress"] for fault in verdict["faults"]] == leaves_quorum
    assert check(verdict, "progress_during_faults")["counted"] == sum(leaves_quorum)
    assert check(verdict, "progress_after_heals")["counted"] > 0
    assert verdict["faults"][0]["counts"]["dropped_messages"] > 50


@pytest.mark.slow
def test_a_scenario_can_ask_for_a_committee_that_tolerates_more_stopped_and_fewer_byzantine_nodes(
    tmp_path: Path, without_trace: None
) -> None:
    # If none of five nodes can be Byzantine, two may fail and three are a quorum. By default four would be needed.
    gone = cut(1, "A", dark_s=1.5) + cut(1.2, "B", dark_s=1.2, after_recovery="false")
    plan = made(tmp_path, gone + REQUIRE + "min_cuts = 2\nleader_cut = false\n" + LAX, nodes=5, domains=5, stop=2, lie=0)
    verdict = run(plan, tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert max(verdict["write_outage_ms"]) < 1000
    asked = plan_of(plan, 1, {f"n{number}": "east" for number in range(1, 6)})
    assert asked.committee == (2, 0)
    assert loads(dumps(asked)) == asked


LAX = "cut_between_write_and_fsync = false\nunsynced_bytes = false\n"


@pytest.mark.slow
def test_a_cut_of_the_leader_waits_for_an_honest_leader_and_the_drill_ends_if_there_is_none(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = lying("n2", "equivocate") + cut(0.5, "leader") + cut(1.5, "leader") + REQUIRE + "min_cuts = 2\n" + LAX
    plan = made(tmp_path, text)
    for seed in (1, 2):
        verdict = run(plan, tmp_path / f"run-{seed}", seed)
        assert exit_code(verdict) == PASSED, explained(verdict)
        assert all(item["leader_domain"] for item in verdict["cuts"])
        assert "B" not in {item["domain"] for item in verdict["cuts"]}

    async def n2(client: object) -> str:
        return "n2"

    monkeypatch.setattr(ClientView, "find_leader", n2)
    with pytest.raises(ClusterError, match="all recent leaders were in domains with a Byzantine node"):
        run(plan, tmp_path / "never")


RANKING = """
evaluate_last = 200
seconds = 3

[cluster]
protocol = "bft"
nodes = 4
domains = 4
timing = { round_ms = 100, idle_ms = 50 }

[[liars]]
node = "n4"
strategy = "lies to clients"

[[cuts]]
at_s = 1.5
dark_s = 0.8
domain = "untouched"

[require]
min_cuts = 1
leader_cut = false
cut_between_write_and_fsync = false
unsynced_bytes = false
"""


@pytest.mark.slow
def test_a_ranking_machine_learns_and_serves_although_one_node_lies_to_clients(tmp_path: Path, without_trace: None) -> None:
    path = tmp_path / "made.toml"
    path.write_text(RANKING, encoding="utf-8")
    stream = synthetic(users=60, items=300, events=2_700, seed=3)
    verdict = run(scenario.load(str(path)), tmp_path / "run", stream=stream)
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert verdict["acked_updates"] > 500
    assert verdict["rank_requests"] > 50
    assert verdict["rank_requests_failed"] == 0
    assert "D" not in {item["domain"] for item in verdict["cuts"]}
