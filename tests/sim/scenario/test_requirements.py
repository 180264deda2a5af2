"""Tests that what a run needs follows from its scenario, and that what cannot be met is refused before it starts."""

import pytest
from virtual_drills import made

from sim.drill.run import DrillOptions, prepare
from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError

KV = '[workload]\nmachine = "kv"\n'


def cut(domain="A", at_s=1, more=""):
    return f'[[cuts]]\nat_s = {at_s}\ndark_s = 2\ndomain = "{domain}"\n{more}\n'


def fault(kind="pause", node="n1", more=""):
    return f'[[faults]]\nat_s = 1\nfor_s = 4\nkind = "{kind}"\nnode = "{node}"\n{more}\n'


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (cut(), {"min_cuts": 1, "leader_cut": False, "unsynced_bytes": False, "min_writes_per_s": 200}),
        (cut("leader", more="trap = true"), {"leader_cut": True, "cut_between_write_and_fsync": True, "unsynced_bytes": True}),
        (cut("leader", more="battery_s = 1"), {"leader_cut": False}),
        ("[writes]\nper_s = 50\n" + cut(), {"min_writes_per_s": 25, "max_outage_ms": 1000}),
        ("[writes]\nper_s = 0.5\n" + cut(), {"max_outage_ms": 3000, "max_progress_ms": 5000}),
        ("[writes]\nper_s = 0.5\n" + cut() + "[require]\nmax_outage_ms = 2500", {"max_outage_ms": 2500}),
        (cut() + "[require]\nleader_cut = true", {"leader_cut": True, "min_cuts": 1}),
    ],
)
def test_requirements_follow_from_the_scenario_unless_it_states_them(tmp_path, text, wanted):
    required = made(tmp_path, text).require
    assert {key: getattr(required, key) for key in wanted} == wanted


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("seconds = 1\n" + KV, "set [require] min_cuts = 0"),
        (KV + cut() + "[require]\nmin_cuts = 2", "min_cuts is 2, but it has 1"),
        (KV + fault() + "[require]\nleader_cut = true", "leader_cut is true"),
        (KV + cut(more="network = true") + "[require]\nunsynced_bytes = true", "unsynced_bytes is true"),
        (KV + cut() + "[require]\ncut_between_write_and_fsync = true", "no power cut has trap = true"),
        (KV + cut() + "[require]\nmin_writes_per_s = 200", "min_writes_per_s is 200, but the load sends 66"),
        (KV + cut("all") + "[require]\nmax_outage_ms = 1500", "leaves 0 honest nodes of 5"),
        (KV + "per_s = 1\n" + fault() + "[require]\nmax_progress_ms = 500", "sends a write only every 1818 ms"),
        (KV + "read = 1\n" + cut(), "[workload] read is 1"),
        ("[writes]\ninteractions = 880\n" + cut(at_s=5), "at_s = 5, but the training data ends after 1.0 s"),
        (KV + fault("damage", more='variant = "truncate"'), "need --system"),
        (KV + fault("erase", "majority"), "3 nodes would lose data at once, and the cluster tolerates 2"),
    ],
)
def test_what_cannot_be_met_is_refused_before_a_folder_is_made(tmp_path, text, words):
    (tmp_path / "s.toml").write_text(text)
    with pytest.raises(ScenarioError) as refusal:
        prepare(str(tmp_path / "s.toml"), DrillOptions(synthetic=KV not in text), 1, tmp_path / "run")
    assert words in str(refusal.value)
    assert not (tmp_path / "run").exists()


def test_a_limit_is_refused_only_if_every_domain_that_may_be_cut_leaves_no_quorum(tmp_path):
    def refusal(domain, domains):
        cluster = f'[cluster]\nprotocol = "bft"\ndomains = {domains}\n'
        return scenario.why_unsatisfiable(made(tmp_path, cluster + cut(domain) + "[require]\nmax_outage_ms = 900"))

    assert "leaves 3 honest nodes of 5 with power, and a quorum is 4" in refusal("A", 3)
    assert refusal("C", 3) == refusal("leader", 3) == ""
    assert refusal("leader", 2)
