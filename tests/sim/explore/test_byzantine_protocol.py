"""Tests of the simulator's tools for a user's Byzantine protocol, with Simplex."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from consensus.bft.committee import Committee
from consensus.seat import Seat
from node.io.config import plugins
from node.io.config.plugins import PluginError
from ridethrough import ByzantineStrategy, Out
from sim.cli.partition import output
from sim.examples import simplex
from sim.examples.simplex import SKIP, Simplex
from sim.explore.coverage import menu
from sim.explore.request import Request
from sim.explore.shrink import simpler_params
from sim.explore.summary import Summary
from sim.explore.swarm import Options, draw, drawable
from sim.explore.worker import Batch
from sim.faults import twins
from sim.faults.byzantine.keys import Notary
from sim.faults.byzantine.naming import strategies_of
from sim.faults.fault import Fault, FaultError
from sim.virtual import plan as plans
from sim.virtual import subjects
from sim.virtual.plan import Load, Plan
from sim.virtual.records.result import CONFLICTS, SIGNATURES_SEEN
from sim.virtual.records.trace import Trace
from sim.virtual.world import observed

SIMPLEX = "sim.examples.simplex:Simplex"
NAMES = ("n1", "n2", "n3", "n4")


def plan_with(kind, seconds=1.0, protocol=SIMPLEX, nodes=4, **params):
    end = int(seconds * 1_000_000)
    load = Load(pause=(100_000, 300_000), batch=2)
    faults = (Fault(0, kind, 50_000, end, params),) if kind else ()
    return Plan(1, protocol, nodes=nodes, clients=2, schedule=faults, duration=end, quorum=0, operations=0, load=load)


def run(plan):
    return observed(plan).run()


def twins_plan(*partitions, **options):
    return plan_with("twins", node="n1", partitions=list(partitions), pace=500_000, **options)


# ----------------------------------------------------------------------------------------------------------- the contract


def seat_of(node, cluster="shop"):
    return Seat(node, Committee.usual(cluster, 1, NAMES), Notary(NAMES).keyring(node))


def test_a_signature_holds_only_for_its_signer_statement_and_cluster():
    signature = seat_of("n1").sign((1, "vote"), b"yes")
    assert seat_of("n2").verify("n1", b"yes", signature)
    assert not seat_of("n2").verify("n3", b"yes", signature)
    assert not seat_of("n2").verify("stranger", b"yes", signature)
    assert not seat_of("n2").verify("n1", b"no", signature)
    assert not seat_of("n2", cluster="other").verify("n1", b"yes", signature)


def test_swapped_arguments_of_sign_are_explained():
    with pytest.raises(TypeError, match=r"call sign\(slot, statement\)"):
        seat_of("n1").sign(b"yes", (1, "vote"))


def test_the_built_in_protocol_and_a_plugin_make_the_same_declaration():
    for name, byzantine in (("bft", True), (SIMPLEX, True), ("raft", False), ("sim.examples.paxos:Paxos", False)):
        assert subjects.protocol(name).byzantine is byzantine
    assert [subjects.protocol(SIMPLEX).quorum(nodes) for nodes in (4, 5, 6, 7)] == [3, 4, 4, 5]


def test_a_wrong_declaration_is_explained(monkeypatch):
    monkeypatch.setattr(Simplex, "strategies", (ByzantineStrategy,))
    with pytest.raises(PluginError, match="a `name` of its own"):
        strategies_of(SIMPLEX)
    monkeypatch.setattr(Simplex, "__init__", lambda self, node, members, rng: None)
    with pytest.raises(PluginError, match=r"cannot be made with \(seat, rng\)"):
        plugins.check_protocol(SIMPLEX, NAMES)


def test_a_core_that_asks_for_a_snapshot_is_told_that_there_is_no_state_transfer(monkeypatch):
    monkeypatch.setattr(Simplex, "start", lambda self, now, out: setattr(out, "lender", self.seat.peers[0]))
    result = run(plan_with(""))
    assert result.outcome == "crash"
    assert "has no state transfer" in result.text


@pytest.mark.medium
def test_campaigns_draw_twins_and_amnesia_for_a_plugin_and_only_on_request_for_the_built_in_protocol():
    assert {"twins", "amnesia", "byzantine"} <= set(drawable(Options(protocol=SIMPLEX, nodes=4)))
    assert not {"twins", "amnesia"} & set(drawable(Options(protocol="bft", nodes=4)))
    assert drawable(Options(protocol="bft", nodes=4, kinds=("twins",))) == ["twins"]
    drawn = [draw(seed, Options(protocol=SIMPLEX, nodes=0)) for seed in range(250)]
    variants = {fault.params["variant"] for plan in drawn for fault in plan.schedule if fault.kind == "byzantine"}
    assert variants == set(strategies_of(SIMPLEX))
    assert all(plans.loads(plans.dumps(plan)) == plan for plan in drawn[:20])


def test_a_campaign_can_be_limited_to_one_strategy():
    options = Options(protocol=SIMPLEX, nodes=4, kinds=("byzantine forge",))
    assert {fault.params["variant"] for seed in range(3) for fault in draw(seed, options).schedule} == {"forge"}
    assert menu(options) == ["byzantine forge"]
    with pytest.raises(FaultError, match="did you mean 'forge'"):
        draw(0, replace(options, kinds=("byzantine forg",)))


def test_the_trace_shows_each_round_with_its_leader():
    trace = Trace()
    observed(plan_with("", seconds=0.3), trace).run()
    seen = {(moment.data["term"], moment.data["leader"]) for moment in trace.moments if moment.kind == "role"}
    assert {(1, "n2"), (2, "n3"), (3, "n4")} <= seen


@pytest.mark.medium
@pytest.mark.simulation
def test_a_protocol_whose_reads_take_half_a_second_passes(monkeypatch):
    plain = Simplex._finish_reads

    def slowly(self, now, out):
        if all(now > read.expires - 2 * self.round_timeout + 500_000 for read in self.reads.values()):
            plain(self, now, out)

    monkeypatch.setattr(Simplex, "_finish_reads", slowly)
    monkeypatch.setattr(Simplex, "__init__", with_long_rounds(Simplex.__init__))
    result = run(plan_with("", seconds=0.3))
    assert result.outcome == "ok", result.text


def with_long_rounds(plain):
    def init(self, seat, rng):
        plain(self, seat, rng)
        self.round_timeout = 1_000_000

    return init


# ------------------------------------------------------------------------------------------------------------ adversaries


@pytest.mark.simulation
def test_twins_send_conflicting_messages_which_simplex_survives_and_a_campaign_counts():
    result = run(twins_plan("n1 n2 | n3 n4 n1'", ""))
    assert result.outcome == "ok", result.text
    assert result.notes[CONFLICTS] > 0
    summary = Summary(request=Request(Options(protocol=SIMPLEX)))
    summary.take(Batch([result], 1.0))
    assert any("sent conflicting signed messages in 1 of the seeds" in line for line in output.ending(summary, {}))
    assert summary.as_json({}, {})["seeds_with_conflicts"] == 1


@pytest.mark.medium
@pytest.mark.simulation
def test_the_same_fault_runs_the_built_in_protocol_twice():
    result = run(twins_plan("", "n1 n2 | n3 n4 n1'", protocol="bft", seconds=2))
    assert result.outcome == "ok", result.text
    assert result.notes[CONFLICTS] > 0


@pytest.mark.medium
@pytest.mark.simulation
def test_a_majority_as_the_quorum_survives_a_partition_but_not_a_twin(monkeypatch):
    plain = Simplex.__init__

    def with_majority(self, seat, rng):
        plain(self, seat, rng)
        self.quorum = 3

    monkeypatch.setattr(Simplex, "__init__", with_majority)
    assert run(twins_plan("n1 n2 n3 n1' | n4 n5", nodes=5)).outcome == "ok"
    assert run(twins_plan("n1 n2 n3 | n4 n5 n1'", nodes=5)).outcome == "violation"


@pytest.mark.parametrize(
    ("partitions", "problem"),
    [([], "not a list of partitions"), (["n1 | n2'"], 'no instance "n2\'"'), (["n1 n2 | n2"], "names an instance twice")],
)
def test_a_wrong_partition_of_twins_is_refused(partitions, problem):
    with pytest.raises(FaultError, match=problem):
        observed(twins_plan(*partitions))


def test_a_twin_that_raises_stops_and_is_counted(monkeypatch):
    monkeypatch.setattr("sim.virtual.faults.twins.Twin.incoming", lambda self, sender, message, now: self._give("nothing") or [])
    result = run(twins_plan("", seconds=0.3))
    assert result.outcome == "ok", result.text
    assert result.notes["twins that stopped with AttributeError"] == 1


def test_shrinking_drops_partitions_and_nodes_of_twins():
    params = {"partitions": ["n1 n5 | n2", "n3 | n1'"]}
    assert {"partitions": ["n3 | n1'"]} in [simpler for _, simpler in simpler_params(params)]
    assert twins.fitted(params["partitions"], 4) == ["n1 | n2", "n3 | n1'"]


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("strategy", strategies_of(SIMPLEX))
def test_simplex_survives_each_strategy_and_the_strategy_acts(strategy):
    result = run(plan_with("byzantine", node="n2", variant=strategy))
    assert result.outcome == "ok", result.text
    assert result.bites[f"byzantine {strategy}"] > 0
    assert result.acknowledged > 5


@pytest.mark.medium
@pytest.mark.simulation
def test_a_member_that_forgets_its_disk_is_not_judged_and_uses_up_the_budget():
    plan = plan_with("amnesia", node="n2", pace=150_000)
    second = Fault(1, "byzantine", 500_000, 900_000, {"node": "n3", "variant": "silent"})
    result = run(replace(plan, schedule=(*plan.schedule, second)))
    assert result.outcome == "ok", result.text
    assert result.details["amnesia: forgot its disk"] > 3
    assert "byzantine silent: no effect: no more nodes may be Byzantine" in result.details


@pytest.mark.medium
@pytest.mark.simulation
def test_a_member_can_forget_a_disk_that_is_full():
    plan = plan_with("amnesia", node="n2", pace=150_000)
    full = Fault(1, "full disk", 100_000, 900_000, {"node": "n2", "room": 0, "greedy": True})
    result = run(replace(plan, schedule=(*plan.schedule, full)))
    assert result.outcome == "ok", result.text
    assert result.details["amnesia: forgot its disk"] > 3


def test_a_strategy_cannot_send_what_the_wire_would_not_carry(monkeypatch):
    monkeypatch.setattr(simplex.Forge, "tick", lambda self, now: [("n1", simplex.CatchUp(-1))])
    result = run(plan_with("byzantine", node="n2", variant="forge"))
    assert result.outcome == "crash"
    assert "the strategy 'forge' cannot send a message" in result.text


def test_a_member_of_simplex_that_is_stuck_repeats_the_certificate_that_began_its_round():
    core, out = Simplex(seat_of("n1"), Random(0)), Out()
    core.start(0, out)
    votes = [simplex.own_vote(seat_of(node), SKIP, 1, b"") for node in NAMES[1:]]
    certificate = replace(votes[0], signers=list(NAMES[1:]), signatures=[vote.signatures[0] for vote in votes])
    core.receive("n2", certificate, 0, out)
    core.timeout(core.deadline, out)
    out.clear()
    core.timeout(core.deadline, out)
    assert ("n3", certificate) in out.wait


@pytest.mark.medium
@pytest.mark.simulation
def test_seven_members_with_short_queues_answer_the_final_reads():
    plan = replace(plan_with("", seconds=0.3, nodes=7), settings={"queries_in_queue": 2})
    result = run(plan)
    assert result.outcome == "ok", result.text


# ---------------------------------------------------------------------------------------------------------------- oracles


def test_two_statements_for_one_slot_are_a_violation_only_once_both_are_sent(monkeypatch):
    plain = Simplex._vote

    def signs_both(self, kind, round, digest, now, out):
        simplex.sign(self.seat, SKIP, round, b"")
        plain(self, kind, round, digest, now, out)

    def sends_both(self, kind, round, digest, now, out):
        self._broadcast(simplex.own_vote(self.seat, SKIP, round + 1, b""), out)
        self._broadcast(simplex.own_vote(self.seat, simplex.FINALIZE, round + 1, b"any"), out)

    monkeypatch.setattr(Simplex, "_vote", signs_both)
    result = run(plan_with("", seconds=0.3))
    assert result.outcome == "ok", result.text
    assert result.notes[SIGNATURES_SEEN] > 10
    monkeypatch.setattr(Simplex, "_vote", sends_both)
    result = run(plan_with("", seconds=0.3))
    assert result.oracle == "one value for each slot"
    assert "(2, 'outcome')" in result.text


@pytest.mark.simulation
def test_an_entry_that_no_client_has_signed_is_a_violation(monkeypatch):
    monkeypatch.setattr("node.state.signed_requests.RequestCheck.check", lambda self, kind, payload: None)
    result = run(plan_with("byzantine", node="n2", variant="bad blocks", seconds=3))
    assert result.oracle == "agreement and validity"
    assert "no client has signed" in result.text


# ---------------------------------------------------------------------------------------------------------------- commands


def partition(folder, *words):
    command = [sys.executable, "-m", "ridethrough", "partition", *words]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=900, check=False)


def plant(folder: Path, old: str, new: str) -> str:
    source = Path(simplex.__file__).read_text()
    assert source.count(old) == 1
    (folder / "mine.py").write_text(source.replace(old, new))
    return "mine:Simplex"


@pytest.mark.process
def test_a_scenario_of_twins_is_saved_as_a_plan_that_fails_in_the_same_way(tmp_path):
    protocol = plant(tmp_path, "seat.committee.quorum", "seat.committee.honest")
    found = json.loads(partition(tmp_path, "twins", "--protocol", protocol, "--scenarios", "2", "--json").stdout)
    failure = found["findings"][0]
    assert found["dealt_doubly"] > 0
    saved = partition(tmp_path, *failure["replay"].partition(" partition ")[2].split(), "--save", "plan.json")
    assert failure["text"] in saved.stdout
    assert json.loads(partition(tmp_path, "replay", "plan.json", "--json").stdout)["text"] == failure["text"]
    (tmp_path / "repaired.py").write_text(Path(simplex.__file__).read_text())
    assert partition(tmp_path, "replay", "plan.json", "--protocol", "repaired:Simplex").returncode == 0


@pytest.mark.process
@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["conform", "--protocol", SIMPLEX], "use `partition explore` and `partition twins`"),
        (["exhaust", "--protocol", SIMPLEX], "use `partition explore` and `partition twins`"),
        (["twins", "--protocol", "raft"], "does not tolerate Byzantine nodes"),
        (["twins", "--protocol", SIMPLEX, "--nodes", "7", "--twins", "2", "--no-aimed"], "exactly one twin"),
    ],
)
def test_what_a_byzantine_plugin_cannot_do_is_refused(tmp_path, words, problem):
    done = partition(tmp_path, *words)
    assert done.returncode == 2
    assert problem in " ".join(done.stderr.split())


PLANTED = {
    "a quorum one too small": ("seat.committee.quorum", "seat.committee.quorum - 1"),
    "a signer counted twice": (
        "        if len(signed) < self.quorum and",
        "        if len(votes.signers) >= self.quorum and set(votes.signers) == set(signed):\n"
        "            return self._on_certificate(votes, now, out)\n"
        "        if len(signed) < self.quorum and",
    ),
    "a finalize vote after a time-out": ("        if (SKIP, round) in self.own_votes:", "        if False:"),
    "a vote sent before it is durable": (
        "        self._broadcast(vote, out)\n        self._on_votes(vote, now, out)\n",
        "        out.now += [(peer, vote) for peer in self.seat.peers]\n        self._on_votes(vote, now, out)\n",
    ),
    "a signature that is not verified": ("if self.seat.verify(signer, statement(kind, round, digest), signature)", ""),
    "a signature that does not cover the round": ("packb([kind, round, digest])", "packb([kind, digest])"),
}


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("bug", PLANTED)
def test_a_default_campaign_catches_a_bug_that_is_planted_in_a_copy(tmp_path, bug):
    protocol = plant(tmp_path, *PLANTED[bug])
    done = partition(tmp_path, "explore", "--protocol", protocol, "--seeds", "100", "--stop-after", "1", "--jobs", "1", "--json")
    assert json.loads(done.stdout)["failure_kinds"]


@pytest.mark.slow
@pytest.mark.process
def test_the_unchanged_example_passes_the_seeds_in_which_those_bugs_are_caught(tmp_path):
    done = partition(tmp_path, "explore", "--protocol", SIMPLEX, "--seeds", "40", "--jobs", "1", "--json")
    found = json.loads(done.stdout)
    assert (found["failure_kinds"], found["exit_code"]) == ([], 0)
    assert found["seeds_with_conflicts"] >= 10
