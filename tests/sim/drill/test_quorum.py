"""Tests what a drill demands while its cuts and faults overlap, and while they leave no quorum."""

from dataclasses import replace

import pytest
from virtual_drills import explained, failed, made, run

from sim.check.history import Operation
from sim.check.run.progress import check_progress_after, check_progress_during
from sim.drill.quorum import Quorum
from sim.scenario.tables import ScenarioFault

S = 1_000_000
KV = 'seconds = 1\n[workload]\nmachine = "kv"\n'
BFT = '[cluster]\nprotocol = "bft"\nnodes = 4\n'
LIAR = '[[liars]]\nnode = "n4"\nstrategy = "silent"\n'


def fault(kind, at_s, until_s, *nodes, pairs=(), **plan):
    keys = {"what": "", "node": None, "nodes": list(nodes), "pairs": list(pairs), "progress": True, "bit": True, "counts": {}}
    return {"kind": kind, "at_us": at_s * S, "until_us": until_s * S, "plan": ScenarioFault(0, 1, kind, **plan), **keys}


def cut(at_s, until_s, *nodes):
    return {"at_us": at_s * S, "restored_at_us": until_s * S, "nodes": list(nodes)}


def quorum(tmp_path, *events, text="", **how):
    faults = [one for one in events if "kind" in one]
    faults = [one | {"number": number, "label": f"fault {number}"} for number, one in enumerate(faults, 1)]
    plan = replace(made(tmp_path, KV + text), faults=tuple(one["plan"] for one in faults))
    return Quorum({"faults": faults, "cuts": [one for one in events if "kind" not in one]}, plan, **how)


def writes(*silences):
    times = [at for at in range(0, 60 * S, S // 10) if not any(begin * S < at < end * S for begin, end in silences)]
    return [Operation("write", "c", at, at, "ok") for at in times]


N3_ALONE = [f"n3>n{other}" for other in (1, 2, 4, 5)]


@pytest.mark.parametrize(
    ("events", "text", "beyond"),
    [
        ([fault("pause", 1, 5, "n1"), fault("kill", 2, 6, "n2")], "", []),
        ([fault("pause", 1, 5, "n1", "n2"), fault("kill", 5, 6, "n3")], "", []),
        ([fault("pause", 1, 5, "n1", "n2"), fault("throttle", 2, 6, "n3")], "", []),
        ([cut(1, 5, "n1", "n2"), fault("partition", 2, 6, pairs=N3_ALONE)], "", [["cut 1", "fault 1"]]),
        ([fault("erase", 1, 2, "n1"), fault("hang", 8, 9, "n2", "n3")], "", [["fault 2"]]),
        ([fault("pause", 1, 5, "n1")], BFT, []),
        ([fault("pause", 1, 5, "n1")], BFT + LIAR, [["fault 1"]]),
        ([fault("pause", 1, 5, "n4")], BFT + LIAR, []),
        ([fault("pause", 1, 5, "n1", "n2")], "[cluster]\nfounders = 3\n", [["fault 1"]]),
    ],
)
def test_cuts_and_faults_are_taken_together(tmp_path, events, text, beyond):
    assert [episode.labels for episode in quorum(tmp_path, *events, text=text).beyond] == beyond


ALL_LINKS = [f"n{a}>n{b}" for a in range(1, 6) for b in range(1, 6) if a != b]
HALVES = [f"n{a}>n{b}" for a in (1, 2) for b in (3, 4, 5)]
MOST_OUT_OF_REACH = ["outside>n1", "n2>outside", "n3>outside"]
STATED = "[require]\nmax_progress_ms = 3000\n"
PAXOS = '[cluster]\nprotocol = "sim.examples.paxos:Paxos"\n'


@pytest.mark.parametrize(
    ("events", "text", "due_s"),
    [
        ([fault("partition", 2, 9, pairs=["n1>outside"])], "", [(2, 9)]),
        ([fault("partition", 2, 9, pairs=["n1>outside"])], BFT, [(2, 9)]),
        ([fault("partition", 2, 9, pairs=["n1>outside"])], BFT + LIAR, []),
        ([fault("partition", 2, 9, pairs=["n1>outside"])], PAXOS, []),
        ([fault("partition", 2, 9, pairs=["n1>outside"])], PAXOS + STATED, [(2, 9)]),
        ([fault("partition", 2, 9, pairs=["n1>outside"], progress=False)], STATED, []),
        ([fault("partition", 2, 9, pairs=MOST_OUT_OF_REACH)], "", [(2, 9)]),
        ([fault("partition", 2, 9, pairs=MOST_OUT_OF_REACH)], BFT, []),
        # The members in reach could not pass writes on if n1 led.
        ([fault("partition", 2, 9, pairs=[*MOST_OUT_OF_REACH, "n4>n1", "n1>n5"])], "", []),
        ([fault("rate", 2, 9, pairs=N3_ALONE)], "", [(2, 9)]),
        ([fault("rate", 2, 9, pairs=ALL_LINKS)], "", []),
        ([fault("rate", 2, 9, pairs=ALL_LINKS)], STATED, [(2, 9)]),
        ([fault("delay", 2, 9, pairs=ALL_LINKS, delay_ms=10)], "", [(2, 9)]),
        ([fault("delay", 2, 9, pairs=ALL_LINKS, delay_ms=200)], "", []),
        # Each of these delays is usual, but their sum is not.
        ([fault("delay", at_s, 9, pairs=ALL_LINKS, delay_ms=30) for at_s in (1, 2)], "", []),
        ([fault("loss", 2, 9, pairs=N3_ALONE)], "", [(2, 9)]),
        ([fault("loss", 2, 9, pairs=ALL_LINKS)], "", []),
        ([fault("slow_disk", 2, 9, "n1", "n2", "n3")], "", []),
        ([fault("slow_disk", 2, 9, "n1", "n2", "n3")], STATED, [(2, 9)]),
        ([fault("throttle", 2, 9, "n1", "n2", "n3")], "", []),
        ([fault("kill", 2, 9, "n1")], "[cluster]\nfounders = 2\n", []),
        ([fault("kill", 2, 9, "n5")], "[cluster.storage]\ncommit_domains = 3\n", []),
        ([fault("partition", 2, 9, pairs=["n1>n2"])], "[cluster]\nnodes = 3\nwitnesses = 1\n", [(2, 9)]),
        ([fault("erase", 0, 1, "n1"), fault("partition", 2, 9, pairs=HALVES)], "", [(2, 9)]),
        ([fault("erase", 0, 1, "n5"), fault("partition", 2, 9, pairs=HALVES)], "", []),
        # A short fault does not hide a long one, even if the two leave no quorum for a moment.
        ([fault("pause", 4, 5, "n2"), fault("pause", 2, 9, "n1")], "", [(2, 9)]),
        ([fault("pause", 9, 10, "n2", "n3"), fault("pause", 2, 20, "n1")], "", [(2, 9), (10, 20)]),
    ],
)
def test_writes_must_go_on_while_clients_reach_a_healthy_quorum(tmp_path, events, text, due_s):
    window = quorum(tmp_path, *events, text=text).windows()[-1]

    assert [(stretch.begin_us / S, stretch.end_us / S) for stretch in window.due] == due_s


@pytest.mark.parametrize(("silences", "passed"), [([(9, 20)], True), ([(9, 11), (12, 20)], False), ([(9, 50)], False)])
def test_a_quorum_that_returns_during_a_fault_gets_time_to_resume(tmp_path, silences, passed):
    windows = quorum(tmp_path, fault("pause", 2, 55, "n1"), fault("pause", 9, 10, "n2", "n3")).windows()

    assert check_progress_during(writes(*silences), windows, 3 * S, 60 * S).passed is passed


@pytest.mark.parametrize(
    ("text", "overloaded", "passed"), [("", False, False), ("", True, True), ("[require]\nmax_write_ms = 2000", False, True)]
)
def test_late_writes_that_trickle_through_a_narrow_link_are_no_progress(tmp_path, text, overloaded, passed):
    windows = quorum(tmp_path, fault("rate", 2, 9, pairs=N3_ALONE), text=text, overloaded=overloaded).windows()
    slow = [replace(write, returned=write.invoke + S) for write in writes()]

    assert check_progress_during(slow, windows, 3 * S, 60 * S).passed is passed


def test_a_damaged_node_of_another_program_counts_as_gone(tmp_path):
    events = fault("damage", 1, 2, "n1"), fault("pause", 8, 9, "n2", "n3")
    assert not quorum(tmp_path, *events).beyond
    assert quorum(tmp_path, *events, repairs=False).beyond


def test_writes_must_go_on_during_overlapping_faults_that_leave_a_quorum(tmp_path):
    def check(*second):
        windows = quorum(tmp_path, fault("pause", 1, 9, "n1"), fault("pause", 2, 9, *second)).windows()
        return check_progress_during(writes((2, 9)), windows, 3 * S, 60 * S)

    assert not check("n2").passed
    assert (check("n2", "n3").passed, check("n2", "n3").needs_count) == (True, False)


@pytest.mark.parametrize(
    ("text", "resumes_s", "passed"), [("", 20, True), ("", 40, False), ("max_progress_ms = 3000", 20, False)]
)
def test_writes_must_resume_when_the_quorum_is_back(tmp_path, text, resumes_s, passed):
    windows = quorum(tmp_path, fault("kill", 1, 5, "n1", "n2", "n3"), text=f"[require]\n{text}").windows()
    assert check_progress_after(writes((1, resumes_s)), windows, 3 * S, 60 * S).passed is passed


def test_a_time_without_a_quorum_excuses_no_other_outage_and_no_other_failed_read(tmp_path):
    found = quorum(tmp_path, cut(1, 4, "n1"), fault("pause", 20, 25, "n1", "n2", "n3"))

    def acks(*silences):
        return [write.returned for write in writes(*silences)]

    assert list(found.stopping_cuts(acks((20, 25)), 60 * S)) == [1]
    assert not found.stopping_cuts(acks((1, 3), (20, 25)), 60 * S)
    reads = [Operation("query", "c", at * S, at * S + 1, "failed", consistency="any") for at in (2, 21, 24, 40)]
    required = found.relaxed(reads, acks((20, 25))).require
    assert (required.rank_requests_may_fail, required.max_quality_change) == (2, 1)
    assert quorum(tmp_path, cut(1, 4, "n1")).relaxed(reads, acks()).require.max_quality_change < 1


SMALL = '[cluster]\nnodes = 3\n[workload]\nmachine = "kv"\nper_s = 40\n'
BLACKOUT = '[[cuts]]\nat_s = 0.5\ndark_s = 1.5\ndomain = "all"\n'


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_one_cut_is_enough_and_a_stated_limit_holds_beyond_the_promise(tmp_path):
    verdict = run(made(tmp_path, SMALL + BLACKOUT), tmp_path / "short")
    assert verdict["passed"], explained(verdict)
    assert "no quorum was left (cut 1)" in verdict["beyond_promise"]
    strict = "[require]\nmax_outage_ms = 1501\nrank_requests_may_fail = 0\n"
    verdict = run(made(tmp_path, SMALL + "read = 0.9\nany = 0.85\nlinearizable = 0\n" + BLACKOUT + strict), tmp_path / "strict")
    assert failed(verdict) == ["write_outages", "reads_answered"]


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_a_load_without_reads_is_not_void(tmp_path):
    pause = '[[faults]]\nat_s = 0.5\nfor_s = 0.5\nkind = "pause"\nnode = "any"\n'
    verdict = run(made(tmp_path, SMALL + "read = 0\n" + pause), tmp_path / "run")
    assert verdict["passed"], explained(verdict)
