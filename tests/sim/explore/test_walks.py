"""Random walks over bare cores: what they find, what they leave alone, and what a user can do with a finding."""

import json
from dataclasses import replace
from functools import cache

import pytest
from click.testing import CliRunner

from consensus.raft import RaftCore
from sim.cli.partition import output, single_run
from sim.explore.campaign import Campaign, run_campaign
from sim.explore.request import Request
from sim.explore.swarm import Options, usual_nodes
from sim.explore.walks import search
from sim.faults.fault import ScheduleError
from sim.virtual import plan as plans
from sim.virtual.plan import Plan
from sim.virtual.step import RESTART
from sim.virtual.walks.rules import Broken
from sim.virtual.walks.run import run_walk
from sim.virtual.walks.walk import Walk

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

PAXOS = "sim.examples.paxos:Paxos"
FORKING = "paxos_variants:PicksTheLowestBallot"


def request_for(protocol, **options):
    return Request(Options(protocol=protocol, **{"nodes": usual_nodes(protocol), **options}))


@cache
def finding(name):
    for seed in range(4):
        failure = search.walk_seed(request_for(f"paxos_variants:{name}"), seed).failure
        if failure is not None:
            return failure
    return pytest.fail(f"no walk has found the mistake of {name}")


@pytest.fixture
def saved(tmp_path):
    path = tmp_path / "plan.json"
    path.write_text(plans.dumps(finding("PicksTheLowestBallot").plan))
    return path


def as_json(command, *words):
    return json.loads(CliRunner().invoke(command, [*map(str, words), "--json"], catch_exceptions=False).stdout)


@pytest.mark.parametrize(
    ("name", "oracle", "words"),
    [
        ("PicksTheLowestBallot", "committed log", "applies another entry"),
        ("ForgetsItsPromise", "committed log", "falls back from term"),
        ("CountsAPromiseTwice", "committed log", "applies another entry"),
        ("ReadsAlone", "fresh reads", "answers a read"),
        ("ForgetsItsVote", "kept promises", "has lost its vote"),
        ("RefusesWhatItAppends", "committed log", "refused"),
        ("ExpectsNoGap", "crash", "IndexError: a gap (paxos_variants.py:"),
    ],
)
def test_a_mistake_is_found_and_shrunk(name, oracle, words):
    found = finding(name)

    assert found.oracle == oracle
    assert words in found.text
    assert len(found.plan.walk) < 150


@pytest.mark.parametrize("protocol", ["raft", "bft", PAXOS, "paxos_variants:PromisesOneCopy", "paxos_variants:HasItsOwnNever"])
def test_a_correct_protocol_passes_walks_in_which_it_commits(protocol, monkeypatch):
    monkeypatch.setattr(search, "STEPS_OF_OURS", {protocol: 5_000})

    walked = search.walk_seed(request_for(protocol), seed=1)

    assert walked.failure is None
    assert walked.notes[search.COMMITS] > 0
    assert walked.notes[search.BLACKOUTS] > 0


@pytest.mark.parametrize("nodes", [1, 2, 4, 9])
def test_walks_work_with_any_number_of_nodes(nodes):
    assert search.walk_seed(request_for("raft", nodes=nodes), seed=0).failure is None


def test_a_snapshot_with_outdated_members_is_found(monkeypatch):
    monkeypatch.setattr(RaftCore, "members_at", lambda self, index: ("n1", "n2", "n3"))

    failures = (search.walk_seed(request_for("raft", nodes=3), seed).failure for seed in range(30))

    assert any(failure is not None and failure.oracle == "latest members" for failure in failures)


def test_an_endless_loop_ends_the_walks(monkeypatch):
    monkeypatch.setattr(search, "LIMIT_S", 0.5)

    assert finding("LoopsAtAGap").oracle == "hangs"


def test_a_fork_names_both_entries_their_proposers_and_the_elections_between_them():
    text = finding("PicksTheLowestBallot").text

    assert text.count("was proposed in term") == text.count(" led.") == 2
    assert text.index("commits entry A") < text.rindex("becomes the leader") < text.index("commits entry B")


def test_two_leaders_of_one_term_are_both_in_the_story():
    walk = Walk(Plan(0, PAXOS, nodes=3))
    walk.begin()
    first, second = (replace(walk.hosts[name].view, role="leader", term=1) for name in ("n1", "n2"))
    walk.rules.check_view(1_000, first)

    with pytest.raises(Broken) as broken:
        walk.rules.check_view(2_000, second)

    _, earlier, later = str(broken.value).splitlines()
    assert "n1" in earlier
    assert "n2" in later


@pytest.mark.medium
def test_a_sole_member_may_lose_its_vote_although_it_has_sent_a_reminder():
    """In a walk of this seed, n3 loses power before its vote is durable, and later votes for another server in that term."""
    assert search.walk_seed(request_for("raft"), seed=1799080002615).failure is None


def test_a_restarted_core_draws_other_random_numbers():
    """Some protocols tell their lives apart by a random nonce."""
    walk = Walk(Plan(0, PAXOS, nodes=3))
    walk.begin()
    host = walk.hosts["n1"]
    nonce = host.up.rng.random()

    walk.act(RESTART, host)

    assert host.up.rng.random() != nonce


def test_the_seed_of_a_campaign_replays_its_failing_walk(tmp_path):
    seed = finding("PicksTheLowestBallot").plan.seed
    campaign = run_campaign([seed], protocol=FORKING, jobs=1)

    replayed = as_json(single_run.replay_, seed, "--protocol", FORKING, "--report", tmp_path)

    assert campaign.seeds == 1
    assert campaign.failures[0].plan.walk
    assert replayed["text"] == campaign.failures[0].text
    assert "receives Promise(ballot=" in (tmp_path / "report.html").read_text()


def test_a_saved_walk_fails_again_and_passes_after_the_repair(saved):
    assert as_json(single_run.replay_, saved)["trace_hash"] == finding("PicksTheLowestBallot").trace_hash
    assert as_json(single_run.replay_, saved, "--protocol", PAXOS)["outcome"] == "ok"


def test_shrink_leaves_no_step_that_the_failure_can_do_without(saved, tmp_path):
    padded = plans.read(saved)
    useless = replace(padded.walk[0], at=0, action="read")
    saved.write_text(plans.dumps(replace(padded, walk=(useless, *padded.walk))))

    as_json(single_run.shrink, saved, "--out", tmp_path / "small")

    small = plans.read(tmp_path / "small" / "plan.json")
    assert not run_walk(small).passed
    for place in range(len(small.walk)):
        assert run_walk(replace(small, walk=small.walk[:place] + small.walk[place + 1 :])).passed


@pytest.mark.parametrize(("key", "value"), [("node", "n9"), ("action", "dance"), ("at", -1), ("voters", ["x"])])
def test_a_wrong_step_is_refused_with_its_place(key, value):
    step = {"at": 1, "action": "timeout", "node": "n1", key: value}

    with pytest.raises(ScheduleError, match=rf"walk\[0\]\.{key}"):
        plans.loads(json.dumps({"format": 1, "seed": 0, "walk": [step]}))


@pytest.mark.parametrize("choice", [{"kinds": ("partition",)}, {"without": ("duplicate",)}])
def test_whoever_chooses_the_faults_gets_no_walks(choice):
    assert not search.walk_seed(request_for(FORKING, **choice), seed=0).notes


@pytest.mark.parametrize(("choice", "has_walks"), [({}, True), ({"kinds": ("partition",)}, False)])
def test_a_campaign_announces_its_walks(choice, has_walks):
    campaign = Campaign(request=request_for(PAXOS, **choice), seeds=1)

    lines = output.beginning(campaign, engine="", code="", modules="")

    assert any("walks" in line for line in lines) == has_walks


def test_walks_have_three_and_five_nodes_unless_the_user_or_the_protocol_chooses():
    exact = replace(request_for(PAXOS), exact_nodes=True)

    assert set(search._sizes(request_for(PAXOS))) == {3, 5}
    assert search._sizes(request_for(PAXOS, nodes=4)) == [4]
    assert search._sizes(request_for("paxos_variants:NeedsFiveNodes")) == [5]
    assert search._sizes(exact) == [5]
    assert "--nodes" in exact.plan_options()
