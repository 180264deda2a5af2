"""Tests `drill explore`: its schedules, its shrinking, and that it resumes."""

import json
from collections import Counter
from itertools import pairwise
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from node.admin.errors import ClusterError
from sim.cli.drill.explore import explore
from sim.drill.explore import runs
from sim.drill.explore.campaign import Campaign, Progress
from sim.drill.explore.exploration import Exploration
from sim.drill.explore.schedules import DRAWN, Drawer, Event, events_of
from sim.drill.explore.shrinking import shrink
from sim.drill.explore.subjects import draw_scenarios, kinds_to_draw
from sim.drill.run import DrillOptions
from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError
from sim.scenario.writing import values_of


def drawn(seeds, name=None, kinds=(), **options):
    options = DrillOptions(**options)
    return draw_scenarios(name, options, kinds_to_draw(kinds, options), range(seeds))


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_schedules_have_every_kind_and_target_and_overlap_and_half_have_the_model(protocol):
    scenarios = drawn(100, protocol=protocol)
    schedules = [events_of(values) for values in scenarios.values()]
    assert {event.kind for events in schedules for event in events} == set(DRAWN)
    targets = {event.target for events in schedules for event in events if event.kind in ("kill", "pause")}
    assert targets >= {"leader", "minority", "majority", "all", "A"}
    assert sum(any(b.at_s < a.end_s for a, b in pairwise(events)) for events in schedules) > 70
    loaded = [scenario.from_values(values, Path("s")) for values in scenarios.values()]
    assert Counter(one.workload.machine for one in loaded) == {"ranking": 50, "kv": 50}
    assert any(one.liars for one in loaded) is (protocol == "bft")
    assert drawn(3, protocol=protocol)[2] == scenarios[2]


def test_a_scenario_gives_its_cluster_and_load_but_not_its_faults():
    (values,) = drawn(1, "bft-liar", kinds=["pause"]).values()
    assert values["liars"] == values_of("bft-liar")["liars"]
    assert {event.kind for event in events_of(values)} == {"pause"}


def test_a_kind_that_is_not_possible_is_refused_with_the_reason():
    with pytest.raises(ScenarioError, match="did you mean 'partition'"):
        drawn(1, kinds=["partiton"])
    with pytest.raises(ScenarioError, match="'erase' cannot be drawn, because"):
        drawn(1, kinds=["erase"])
    with pytest.raises(ScenarioError, match="damage needs the protocol raft or bft"):
        drawn(1, kinds=["damage"], protocol="sim.examples.fixed_leader:FixedLeader")


EVENTS = [Event({"at_s": 2.0 + place, "for_s": 3, "kind": "kill", "node": f"n{place}"}) for place in range(1, 6)]


@pytest.mark.parametrize("needed", [{"n4"}, {"n2", "n5"}])
def test_shrinking_keeps_what_is_needed_even_if_only_every_second_run_fails(needed):
    smallest = shrink(EVENTS, lambda events, attempt: attempt == 2 and needed <= {event.target for event in events})
    assert {event.target for event in smallest} == needed
    assert smallest[0].at_s == 2


class Drills:
    """Replaces the drills. A cut of all domains loses a write, and any pause stalls."""

    def __init__(self, monkeypatch):
        self.made, self.error, self.limit = [], KeyboardInterrupt, None
        self.not_made, self.more_checks = [], lambda plan: {}
        monkeypatch.setattr(runs, "carry_out", self.carry_out)

    def carry_out(self, name, options, seed, folder, say):
        folder.mkdir(parents=True)
        if len(self.made) == self.limit:
            raise self.error
        self.made.append(folder.name)
        plan = scenario.load(name)
        holds = {
            "progress_after_heals": all(fault.kind != "pause" for fault in plan.faults),
            "writes_in_log": all(cut.domain != "all" for cut in plan.cuts),
            **self.more_checks(plan),
        }
        verdict = {
            "checks": [{"name": check, "passed": passed, "detail": "", "counted": 1} for check, passed in holds.items()],
            "faults": [{"kind": fault.kind, "bit": fault.kind != "kill", "at_us": 0, "until_us": 5e6} for fault in plan.faults],
            "cuts": [{"at_us": 0, "restored_at_us": 1} for _ in plan.cuts], "not_made": self.not_made, "void": False,
            "void_reasons": [], "seed": seed, "acked_updates": 1, "command": "",
        }  # fmt: skip
        return SimpleNamespace(verdict=verdict)


def campaign(out, kinds=()):
    return Campaign(None, DrillOptions(), seeds=range(1, 9), kinds=kinds, out=out, show=Progress())


def test_each_kind_of_failure_is_shrunk_to_a_scenario_and_safety_comes_first(tmp_path, monkeypatch):
    Drills(monkeypatch)
    result = campaign(tmp_path / "out").run()
    lost, stalled = result.findings
    assert (lost.check, stalled.check, result.exit_code) == ("writes_in_log", "progress_after_heals", 1)
    assert stalled.seeds[0] < lost.seeds[0]
    smallest = scenario.load(lost.scenario)
    assert ([cut.domain for cut in smallest.cuts], smallest.faults) == (["all"], ())
    assert (lost.repeats, lost.repeats_failed) == (3, 3)
    assert json.loads((tmp_path / "out/summary.json").read_text()) == result.as_json()


@pytest.mark.parametrize("limit", [3, 10])
def test_an_interrupted_campaign_makes_no_run_twice(tmp_path, monkeypatch, limit):
    whole = Drills(monkeypatch)
    campaign(tmp_path / "whole").run()
    drills = Drills(monkeypatch)
    drills.limit = limit
    with pytest.raises(KeyboardInterrupt):
        campaign(tmp_path / "out").run()
    with open(tmp_path / "out/runs.jsonl", "a") as rows:
        rows.write('{"name": "torn')
    drills.limit = None
    for _ in range(2):
        campaign(tmp_path / "out").run()
        assert drills.made == whole.made
    with pytest.raises(ScenarioError, match="has a campaign with faults"):
        campaign(tmp_path / "out", ["cut"])


@pytest.mark.parametrize(
    ("wanted", "stored"),
    [
        ([], ["partition", "cut"]),
        ([], ["cut", "partition", "kill", "pause", "hang", "damage", "delay", "throttle"]),
        (["partition", "cut"], ["cut", "partition"]),
    ],
)
def test_a_campaign_is_resumed_with_the_kinds_that_it_has_stored(tmp_path, monkeypatch, wanted, stored):
    drills = Drills(monkeypatch)
    with monkeypatch.context() as earlier:
        earlier.setattr("sim.drill.explore.campaign.kinds_to_draw", lambda *_: stored)
        campaign(tmp_path / "out", wanted).run(shrinks=False)
    made = list(drills.made)

    campaign(tmp_path / "out", wanted).run(shrinks=False)

    assert drills.made == made


def test_a_stored_run_counts_although_its_scenario_has_another_layout(tmp_path, monkeypatch):
    drills = Drills(monkeypatch)
    to_toml = runs.to_toml
    with monkeypatch.context() as earlier:
        earlier.setattr(runs, "to_toml", lambda values: to_toml(values).replace("\n", "\n\n"))
        campaign(tmp_path / "out", ["partition"]).run(shrinks=False)
    made = list(drills.made)

    campaign(tmp_path / "out", ["partition"]).run(shrinks=False)

    assert drills.made == made


@pytest.mark.medium
def test_a_campaign_does_not_pass_if_a_kind_had_no_effect_or_a_run_was_not_possible(tmp_path, monkeypatch):
    drills = Drills(monkeypatch)
    assert campaign(tmp_path / "fine", ["partition"]).run().exit_code == 0
    assert campaign(tmp_path / "void", ["partition", "kill"]).run().void_reasons == ["no fault of kind kill took effect"]
    drills.limit, drills.error = len(drills.made) + 1, ClusterError("no start")
    assert campaign(tmp_path / "broken", ["partition"]).run().exit_code == 3


def test_a_failure_that_only_a_part_of_a_schedule_shows_is_a_finding_too(tmp_path, monkeypatch):
    drills = Drills(monkeypatch)
    drills.more_checks = lambda plan: {"digests_equal": len(plan.cuts) + len(plan.faults) > 1}
    result = campaign(tmp_path / "out").run(stop_after=1, repeats=1)
    (finding,) = [finding for finding in result.findings if finding.check == "digests_equal"]
    assert (finding.while_shrinking, len(finding.faults), finding.repeats_failed) == (True, 1, 1)
    assert Path(finding.scenario).is_file()


def test_shrinking_begins_no_run_after_its_time_and_says_that_it_has_not_finished(tmp_path, monkeypatch):
    drills = Drills(monkeypatch)
    done = CliRunner().invoke(explore, ["--stop-after", "1", "--budget", "0", "--repeat", "0", "--out", str(tmp_path / "out")])
    assert (done.exit_code, [name for name in drills.made if "attempt" in name]) == (1, [])
    assert "shrinking has not finished" in done.output


@pytest.mark.parametrize("error", [KeyboardInterrupt(), OSError(28, "No space left on device")])
@pytest.mark.parametrize(("kind", "code"), [("pause", 1), ("partition", 3)])
def test_a_campaign_that_is_stopped_lists_what_it_has_found(tmp_path, monkeypatch, error, kind, code):
    drills = Drills(monkeypatch)
    drills.limit, drills.error = 1, error
    done = CliRunner().invoke(explore, ["--fault", kind, "--out", str(tmp_path / "out"), "--json"])
    summary = json.loads(done.stdout)
    assert (done.exit_code, summary["exit_code"], len(summary["findings"])) == (code, code, int(code == 1))
    assert "to resume" in summary["error"]
    assert json.loads((tmp_path / "out/summary.json").read_text())["exit_code"] == code


def test_cuts_that_only_kill_are_named_and_prove_nothing_by_themselves(tmp_path, monkeypatch):
    drills = Drills(monkeypatch)
    drills.more_checks = lambda plan: {"writes_in_log": True}
    drills.not_made = [{"name": "loss_of_unsynced_data", "reason": "it needs root"}]
    mixed = campaign(tmp_path / "mixed", ["cut", "partition"]).run()
    expected = "Not tested: whether the loss of unsynced data does harm, because it needs root."
    assert (mixed.exit_code, mixed.not_tested) == (0, [expected])
    assert campaign(tmp_path / "cuts", ["cut"]).run().exit_code == 4


def test_checks_that_were_not_made_for_the_same_reason_share_a_sentence(tmp_path, monkeypatch):
    drills = Drills(monkeypatch)
    drills.not_made = [{"name": name, "reason": "no limit is set"} for name in ("progress_during_faults", "all_recovered")]
    assert campaign(tmp_path, ["partition"]).run().not_tested == [
        "Not tested: whether all nodes recover and whether writes go on during a fault, because no limit is set."
    ]


def test_a_summary_names_the_nodes_that_a_system_without_leads_never_did_without():
    def run(outcome, away):
        return runs.Outcome(name="", seed=1, scenario="", outcome=outcome, served_without=[away], longest_fault_s=12)

    result = Exploration(folder=Path(), replicas=["n1", "n2", "n3"], knows_leader=False)
    result.runs = [run("passed", "n2"), run("void", "n3")]
    time_outs, failovers = result.not_tested
    assert "more than 12 s" in time_outs
    assert "a failover from n1 or n3" in failovers


@pytest.mark.parametrize("kinds", [["partition"], ["cut"], list(DRAWN)])
def test_three_seeds_of_another_program_keep_each_node_away_for_long(kinds):
    base = {"seconds": 1, "cluster": {"nodes": 3, "domains": 3}, "workload": {"machine": "kv"}}
    away = set()
    for turn in range(3):
        drawer = Drawer(base, kinds, Random(turn), lambda values: scenario.from_values(values, Path("s")), own=False)
        *earlier, last = events_of(drawer.draw(turn))
        assert last.length_s > 10
        assert last.at_s > max(event.end_s for event in earlier)
        away.add({"A": "n1", "B": "n2", "C": "n3"}.get(last.target, last.target))
    assert away == {"n1", "n2", "n3"}


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_the_command_runs_a_seed(tmp_path):
    (tmp_path / "s.toml").write_text('seconds = 1\n[cluster]\nnodes = 3\n[workload]\nmachine = "kv"\nper_s = 40\nclients = 2\n')
    words = [str(tmp_path / "s.toml"), "--seeds", "1", "--world", "virtual", "--out", str(tmp_path / "out"), "--json"]
    done = CliRunner().invoke(explore, words)
    summary = json.loads(done.stdout)
    assert (done.exit_code, summary["outcomes"]) == (0, {"passed": 1}), summary
    assert all(counts["drawn"] == counts["took_effect"] for counts in summary["faults"].values())
