"""Tests what a drill demands while its cuts and faults overlap, and while they leave no quorum."""

from __future__ import annotations

import pytest
from virtual_drills import explained, failed, made, run

from sim.check.history import Operation
from sim.check.run.availability import check_progress_after, check_progress_during
from sim.drill.quorum import Quorum

S = 1_000_000
KV = 'seconds = 1\n[workload]\nmachine = "kv"\n'
BFT = '[cluster]\nprotocol = "bft"\nnodes = 4\n'
LIAR = '[[liars]]\nnode = "n4"\nstrategy = "silent"\n'


def fault(kind, at_s, until_s, *nodes, pairs=()):
    keys = {"what": "", "node": None, "nodes": list(nodes), "pairs": list(pairs), "progress": True, "bit": True, "counts": {}}
    return {"kind": kind, "at_us": at_s * S, "until_us": until_s * S, **keys}


def cut(at_s, until_s, *nodes):
    return {"at_us": at_s * S, "restored_at_us": until_s * S, "nodes": list(nodes)}


def quorum(tmp_path, *events, text="", **how):
    faults = [one | {"label": f"fault {number}"} for number, one in enumerate((one for one in events if "kind" in one), 1)]
    return Quorum({"faults": faults, "cuts": [one for one in events if "kind" not in one]}, made(tmp_path, KV + text), **how)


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


def test_a_damaged_node_of_another_program_counts_as_gone(tmp_path):
    events = fault("damage", 1, 2, "n1"), fault("pause", 8, 9, "n2", "n3")
    assert not quorum(tmp_path, *events).beyond
    assert quorum(tmp_path, *events, repairs=False).beyond


def test_writes_must_go_on_during_overlapping_faults_that_leave_a_quorum(tmp_path):
    def check(*second):
        windows = quorum(tmp_path, fault("pause", 1, 9, "n1"), fault("pause", 2, 9, *second)).windows()
        return check_progress_during(writes((2, 9)), windows, 3 * S)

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
