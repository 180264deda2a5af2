"""Campaigns test the members, snapshots, leases and progress of a user's protocol, and say what they have left out."""

import json
from dataclasses import replace
from functools import cache

import pytest
from click.testing import CliRunner
from documented_commands import ROOT
from whole_protocols import HasAnAttributeReceiving

from consensus.core import CoreAbilities
from node import kv
from node.io.config.plugins import PluginError
from ridethrough import ClusterError, VirtualCluster, World
from sim.cli.drill.command import main as drill
from sim.cli.partition import explore, single_run
from sim.explore.campaign import run_campaign
from sim.explore.request import Request
from sim.explore.swarm import Options, draw, usual_nodes
from sim.explore.walks import search
from sim.virtual import plan as plans
from sim.virtual import subjects
from sim.virtual.step import CALM, CLOCK
from sim.virtual.walks import walk
from sim.virtual.walks.run import run_walk
from sim.virtual.world import observed

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

PAXOS = "sim.examples.paxos:Paxos"


def spec(name):
    return f"whole_protocols:{name}"


def options_for(name, **more):
    return Options(protocol=spec(name), nodes=usual_nodes(spec(name)), **more)


@cache
def finding(name):
    for seed in range(10):
        failure = search.walk_seed(Request(options_for(name)), seed).failure
        if failure is not None:
            return failure
    return pytest.fail(f"no walk has found the mistake of {name}")


def invoke(command, *words):
    return CliRunner().invoke(command, [*map(str, words)], catch_exceptions=False)


@pytest.mark.parametrize(
    ("name", "oracle"),
    [
        ("ChangesAtOnce", "committed log"),
        ("ForgetsItsLoyalty", "fresh reads"),
        ("LeasedBeyondItsDrift", "fresh reads"),
        ("OffersNoSnapshot", "liveness"),
    ],
)
def test_a_mistake_is_found_and_its_plan_fails_again(name, oracle):
    found = finding(name)

    again = run_walk(plans.loads(plans.dumps(found.plan)))

    assert found.oracle == again.oracle == oracle
    assert again.trace_hash == found.trace_hash


@pytest.mark.parametrize(
    ("name", "reached"),
    [
        ("OwnRaft", [walk.MEMBERS_CHANGED, walk.HANDOVERS, walk.SNAPSHOTS_INSTALLED]),
        ("Leased", [walk.READS_ALONE]),
        ("LeasedWithinItsDrift", [walk.READS_ALONE]),
        ("EverybodyTakesWrites", [search.COMMITS]),
    ],
)
def test_a_correct_protocol_passes_walks_that_reach_its_parts(name, reached):
    walked = search.walk_seed(Request(options_for(name)), seed=0)

    assert walked.failure is None
    assert all(walked.notes[part] for part in [*reached, search.ENDINGS])


# ---------------------------------------------------------------------------------------------------------------- progress


def test_a_stall_says_who_is_stuck_behind_whom_and_is_shrunk():
    found = finding("OffersNoSnapshot")

    assert " is stuck at entry " in found.text or "no write is committed" in found.text
    assert "after all faults had ended" in found.text
    assert found.plan.walk[-1].action == CALM
    assert len(found.plan.walk) < 100


def test_a_stall_ends_with_the_repair(tmp_path):
    (tmp_path / "plan.json").write_text(plans.dumps(finding("OffersNoSnapshot").plan))

    assert invoke(single_run.replay_, tmp_path / "plan.json").exit_code == 3
    assert invoke(single_run.replay_, tmp_path / "plan.json", "--protocol", PAXOS).exit_code == 0


def test_a_saved_walk_without_the_step_calm_gets_no_ending():
    plan = finding("OffersNoSnapshot").plan

    assert run_walk(replace(plan, walk=plan.walk[:-1])).passed


def test_a_world_finds_the_same_stall():
    found = finding("OffersNoSnapshot")

    assert World(found.plan, []).run().text == found.text


# ------------------------------------------------------------------------------------------------------------------ clocks


def test_the_lease_fails_only_because_the_clocks_drift():
    plan = finding("LeasedBeyondItsDrift").plan

    assert plan.drift == 200_000
    assert run_walk(replace(plan, walk=tuple(step for step in plan.walk if step.action != CLOCK))).passed


def test_full_runs_go_to_the_declared_drift_and_not_beyond():
    faults = [fault for seed in range(200) for fault in draw(seed, options_for("LeasedWithinItsDrift")).schedule]

    assert {abs(ppm) for fault in faults if fault.kind == "drift" for ppm in fault.params["ppm"]} == {100_000}
    assert "jump" not in {fault.kind for fault in faults}


def test_without_a_declaration_full_runs_keep_their_faults():
    for seed in range(50):
        assert draw(seed, options_for("Leased")).schedule == draw(seed, replace(options_for("Leased"), protocol=PAXOS)).schedule


def test_a_drift_that_is_no_share_is_refused():
    with pytest.raises(PluginError, match=r"ridethrough_max_drift.*such as 0\.05.*not 5"):
        subjects.protocol(spec("DriftInPercent"))


# ------------------------------------------------------------------------------------------------------ members and leaders


@pytest.mark.parametrize("kind", ["members", "move leader"])
def test_an_operator_reaches_a_plugin_in_full_runs(kind):
    drawn = (draw(seed, options_for("OwnRaft")) for seed in range(100))
    plan = next(plan for plan in drawn if any(fault.kind == kind for fault in plan.schedule))

    result = observed(plan).run()

    assert result.passed, result.text
    assert result.details[f"{kind}: began a change"] > 0


def test_commits_must_stay_durable_while_the_members_change():
    plan = draw(0, options_for("CommitsBeforeAMajority", members=True))

    assert observed(plan).run().oracle == "durable commits"


def test_a_script_moves_the_leadership_of_a_plugin():
    with VirtualCluster(nodes=3, protocol=spec("OwnRaft")) as cluster:
        follower = next(node for node in cluster.nodes if node != cluster.leader())

        assert cluster.move_leader(follower).leader == follower


def test_a_protocol_without_a_leader_passes_a_campaign():
    assert run_campaign([0], protocol=spec("EverybodyTakesWrites"), jobs=1).passed


def test_a_protocol_without_a_leader_runs_in_a_script():
    with VirtualCluster(nodes=3, protocol=spec("EverybodyTakesWrites"), machine="kv") as cluster:
        cluster.client().submit(kv.put(b"key", b"value"))
        cluster.wait_caught_up()

        assert cluster.verify().passed
        with pytest.raises(ClusterError, match="has no leader"):
            cluster.leader()


def test_a_protocol_without_a_leader_passes_a_drill_and_compares_its_states(tmp_path):
    words = ["run", ROOT / "tests/support/one-cut.toml", "--synthetic", "--world", "virtual", "--out", tmp_path / "run"]

    ran = invoke(drill, *words, "--protocol", spec("EverybodyTakesWrites"))

    assert ran.exit_code == 0, ran.output


def test_an_attribute_named_receiving_is_no_hook():
    assert CoreAbilities(HasAnAttributeReceiving("n1", ["n1"], None)).long_messages is None


# ----------------------------------------------------------------------------------------------------------- the verdict


@pytest.mark.parametrize(
    ("protocol", "left_out"),
    [
        (spec("OwnRaft"), set()),
        (spec("Leased"), {"members", "drift"}),
        (spec("LeasedWithinItsDrift"), {"members"}),
        ("sim.examples.fixed_leader:FixedLeader", {"members", "snapshots"}),
    ],
)
def test_a_pass_names_what_it_has_left_out(protocol, left_out):
    printed = json.loads(invoke(explore.explore, "--protocol", protocol, "--seeds", 1, "--jobs", 1, "--json").stdout)

    assert printed["exit_code"] == 0
    assert set(printed["left_out"]) == left_out


def test_the_counts_of_a_pass_include_the_walks():
    figures = run_campaign([0], protocol=PAXOS, jobs=1).figures

    assert figures["reach"]["elections"] > figures["notes"][search.LEADERS] > figures["notes"]["leaders"] > 0
