"""Tests of verdicts on a machine that stalls. The runs are invented or virtual, and the stalls are invented."""

import json
import random
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from virtual_drills import KV, explained, failed, made, run

from node.admin.errors import ClusterError
from sim.check.catalogue import CHECKS
from sim.check.delay import Delay, allowed_misses
from sim.check.history import HistoryError, Operation
from sim.check.reasons import BUSY_MACHINE, STALLED
from sim.check.run.all_checks import bare_verdict, check_quality
from sim.check.run.availability import check_outages, check_ranking, rank_availability, write_outages
from sim.check.run.goodput import check_goodput, goodput
from sim.check.run.stalls import OTHER_PROGRAMS, OWN_PROCESSES, SAMPLE_US, STALLS_FILE, Sample, Stalls, read_stalls
from sim.check.verdict import FAILED, VOID, Check, Quality, Requirements, RunFacts, exit_code, sentence
from sim.drill.judge import RecordedRun, check_reads, check_record, judge, reasons_for_void
from sim.drill.program import Drill
from sim.drill.quorum import Quorum
from sim.report.html import render
from sim.report.run_folder import iterate_metrics
from sim.scenario import scenario
from sim.scenario.scenario import ServiceThreshold

MS = 1000
S = 1_000_000
END_US = 20 * S
OF_TIME = {name for name, kind in CHECKS.items() if kind.of_time}
BRIDGE = scenario.load("bridge")


def samples(*standstills: tuple[int, int], cause: str = "harness_us", waiting: float = 0.0) -> list[Sample]:
    """`standstills`: (begin, end) of each. `waiting`: the share of all time in which a node waits for a CPU."""
    found = [Sample(end, **{cause: end - begin}) for begin, end in standstills]
    for at in range(0, END_US, SAMPLE_US):
        if not any(begin < at <= end for begin, end in standstills):
            found.append(Sample(at, nodes_us=int(waiting * SAMPLE_US)))
    return sorted(found)


def record(folder: Path, taken: list[Sample]) -> None:
    (folder / STALLS_FILE).write_text("".join(json.dumps(sample._asdict()) + "\n" for sample in taken))


OUTAGE = Delay(5 * S, 7 * S, limit_us=S)
TIMEOUT = Delay(5 * S, 5500 * MS, limit_us=500 * MS, ended=False)


@pytest.mark.parametrize("cause", ["harness_us", "nodes_us", "relay_us", "steal_us"])
def test_a_stall_of_any_kind_explains_the_outage_in_which_it_lies(cause: str) -> None:
    assert Stalls(samples((5 * S, 7 * S), cause=cause)).explain(OUTAGE)


@pytest.mark.parametrize(
    ("delay", "taken", "explains"),
    [
        (OUTAGE, samples(), False),
        (OUTAGE, samples((1 * S, 4 * S)), False),
        (OUTAGE, samples((7 * S, 12 * S)), False),
        (OUTAGE, samples((6 * S, 6300 * MS)), False),
        (OUTAGE, samples(waiting=0.4), False),
        (OUTAGE, samples(waiting=0.6), True),
        (Delay(5 * S, 6010 * MS, S), samples(waiting=0.05), False),
        (TIMEOUT, samples(waiting=0.4), False),
        (TIMEOUT, samples(waiting=0.6), True),
        (TIMEOUT, samples((3 * S, 5 * S)), True),
        (TIMEOUT, samples((4900 * MS, 5 * S)), False),
        (Delay(5 * S, 15 * S, S, ended=False), samples(waiting=0.8), False),
    ],
    ids=[
        "no stall", "before", "after", "too short", "some waiting", "much waiting", "ordinary waits", "timeout, some waiting",
        "timeout, much waiting", "aftermath", "aftermath of a short stall", "endless",
    ],
)  # fmt: skip
def test_stalls_explain_a_delay_only_if_they_took_enough_of_it(delay: Delay, taken: list[Sample], explains: bool) -> None:
    assert Stalls(taken).explain(delay) is explains


@pytest.mark.parametrize(("nodes_us", "lost_us"), [(10 * MS, 784 * MS), (0, 0)])
def test_short_waits_overlap_and_do_not_count_while_the_nodes_are_suspended(nodes_us: int, lost_us: int) -> None:
    taken = [Sample(at, 10 * MS, nodes_us, 10 * MS) for at in range(0, END_US, SAMPLE_US)]
    assert Stalls(taken).lost_us(5 * S, 6 * S) == lost_us


@pytest.mark.parametrize("line", ["{", "[]", '{"t": "1"}', '{"t": 9, "nodes_us": -1}', '{"t": 5}', '{"t": 99999999999999}'])
def test_a_damaged_line_of_the_samples_is_named(tmp_path: Path, line: str) -> None:
    (tmp_path / STALLS_FILE).write_text(f'{{"t": 5}}\n{line}\n')
    with pytest.raises(HistoryError, match=r"stalls\.jsonl, line 2"):
        read_stalls(tmp_path)


# Each check of real time, in an invented run


def operations(*silences: tuple[int, int]) -> list[Operation]:
    """A write and a query every 20 ms. In a silence, writes wait for its end, and queries time out."""
    found = []
    for at in range(0, END_US, 20 * MS):
        until = next((end for begin, end in silences if begin <= at < end), None)
        found.append(Operation("write", "c", at, (until or at) + MS, "ok"))
        if until is None:
            found.append(Operation("query", "c", at, at + MS, "ok", consistency="any", source="model", tier="fresh"))
        else:
            found.append(Operation("query", "c", at, min(until, at + 500 * MS), "failed", consistency="any"))
    return found


def fault(kind: str, at_us: int, until_us: int, **more: Any) -> dict[str, Any]:
    times = {"number": 1, "at_us": at_us, "until_us": until_us}
    return {"label": kind, "kind": kind, "what": "", **times, "progress": True, "bit": True, "pairs": [], "counts": {}, **more}


def verdict_of(folder: Path, history: list[Operation], *more: Check, **changed: Any) -> Any:
    return judged(folder, history, *more, **changed)[0]


def judged(folder: Path, history: list[Operation], *more: Check, min_cuts: int = 1, **changed: Any) -> tuple[Any, list[Check]]:
    """Return the verdict and the checks of an invented run with a cut from 1 s to 2 s. `changed`: facts of run.json."""
    facts = {
        "begin_us": 0, "load_begin_us": 0, "load_end_us": END_US, "duration_s": 21, "faults": [], "unsteady": "", "stopped": "",
        "cuts": [{"domain": "a", "at_us": S, "restored_at_us": 2 * S, "leader_domain": True, "between_write_and_fsync": True,
                  "unsynced_bytes_dropped": 1, "nodes": ["n1"]}],
        "writes_unsettled": 0, "writes_begun": 1, "caught_up": True, "behind": [], "surprises": [], "digests": {"n1": []},
    } | changed  # fmt: skip
    required = Requirements(min_cuts=min_cuts, min_writes_per_s=10, max_progress_ms=1000, min_in_time=0.99, max_recovery_s=2)
    plan = replace(BRIDGE, require=required, stop=ServiceThreshold(0.9, 2))
    plan = replace(plan, faults=plan.faults[:1] * len(facts["faults"]))
    recorded = RecordedRun(facts, history, {}, {}, {})
    outages, availability = write_outages(history, [S], END_US, [5 * S]), rank_availability(history)
    served = goodput(history, plan.answer_timeout_us, 0, END_US, [(S, 2 * S)])
    checks = [
        check_outages(outages, required), check_ranking(history, availability, required), check_reads(history, plan),
        *check_goodput(served, required), *check_record(recorded, plan, Quorum(facts, plan), iterate_metrics(folder)), *more,
    ]  # fmt: skip
    how = RunFacts(seed=1, command="", scenario="invented", duration_s=21, versions={}, machine={}, load_us=(0, END_US))
    results = [*checks, *reasons_for_void(recorded, plan)]
    verdict = bare_verdict(how, results, availability, outages, recorded.cuts, facts["faults"], required, read_stalls(folder))
    return verdict, checks


SILENCE = (8 * S, 10 * S)
ALWAYS = {"write_outages", "rank_requests_answered", "reads_answered", "answered_in_time", "fresh_again"}
ATTACK = [fault("hostile", 7 * S, 12 * S, elections=1), fault("busy", 13 * S, 18 * S, elections=0)]


@pytest.mark.parametrize(
    ("facts", "names"),
    [
        ({}, set()),
        ({"faults": [fault("pause", 7 * S, 12 * S)]}, {"progress_during_faults"}),
        ({"faults": [fault("pause", 5 * S, 8 * S)]}, {"progress_after_heals"}),
        ({"stopped": "too few", "ended_early_us": 10 * S}, {"went_to_its_end"}),
        ({"faults": ATTACK}, {"progress_during_faults", "leader_under_attack"}),
    ],
)
def test_checks_of_real_time_are_void_only_if_the_machine_stalled_when_they_failed(
    tmp_path: Path, facts: dict[str, Any], names: set[str]
) -> None:
    (tmp_path / "metrics.jsonl").write_text(f'{{"t": 0, "term": 1}}\n{{"t": {10200 * MS}, "term": 2}}\n')
    history, names = operations(SILENCE), names | ALWAYS
    if facts.get("faults") is ATTACK:
        names.add("latency_under_attack")
        history = [replace(one, returned=one.returned + 30 * MS) if one.outcome == "ok" else one for one in history]
    assert set(failed(verdict_of(tmp_path, history, **facts))) == names
    record(tmp_path, samples((14 * S, 18 * S)))
    assert set(failed(verdict_of(tmp_path, history, **facts))) == names
    record(tmp_path, samples(SILENCE))
    verdict = verdict_of(tmp_path, history, **facts)
    assert exit_code(verdict) == VOID, explained(verdict)
    assert {check["name"] for check in verdict["not_made"] if check["cause"]["code"] in STALLED} == names
    assert BUSY_MACHINE in sentence(verdict)
    assert "the drill stood still for" in sentence(verdict)


@pytest.mark.medium
def test_a_check_of_time_that_fails_has_more_delays_than_it_tolerates(tmp_path: Path) -> None:
    (tmp_path / "metrics.jsonl").write_text(f'{{"t": 0, "term": 1}}\n{{"t": {10200 * MS}, "term": 2}}\n')
    rng, have_failed = random.Random(1), set()
    for _ in range(80):
        span = rng.choice([(0, END_US), (7 * S, 12 * S)])  # the whole run, or the attack
        begins = [rng.randrange(*span, 20 * MS) for _ in range(rng.randrange(4))]
        history = operations(*((at, at + rng.choice([40, 60, 80, 200, 220, 980, 1000, 1020, 3000]) * MS) for at in begins))
        facts = {
            "faults": rng.choice([ATTACK, [fault("pause", 3 * S, rng.choice([*begins, 0]) // 2 + 5 * S)]]),
            "writes_unsettled": rng.randrange(2), "caught_up": rng.random() < 0.5,
            "stopped": rng.choice(["", "too few"]), "ended_early_us": rng.randrange(END_US),
        }  # fmt: skip
        worse = [check_quality(name, Quality(0.1, 0.5), Requirements(), [TIMEOUT]) for name in ("hr_at_10", "ndcg_at_10")]
        for check in judged(tmp_path, history, *worse, **facts)[1]:
            assert check.passed or len(check.delays) > check.tolerated, (check, begins)
            assert check.name in OF_TIME or not check.delays
            have_failed |= set() if check.passed else {check.name}
    # For these, see test_poison.py, test_service.py and test_slow_quorum.py.
    assert OF_TIME - have_failed == {"poison_alarm", "poison_gone", "quality_restored", "writes_in_time", "progress_while_slow"}


@pytest.mark.parametrize(("count", "share", "misses"), [(100, 0.07, 93), (100, 0.99, 1), (99, 0.99, 0), (5, 1.0, 0), (0, 0.5, 0)])
def test_the_allowed_misses_agree_with_the_required_share(count: int, share: float, misses: int) -> None:
    assert allowed_misses(count, share) == misses


def test_delays_neither_excuse_a_check_of_safety_nor_appear_in_the_verdict(tmp_path: Path) -> None:
    record(tmp_path, samples((0, END_US)))
    verdict = verdict_of(tmp_path, operations(), Check.of_time("writes_in_log", [OUTAGE], "broken", 1))
    assert failed(verdict) == ["writes_in_log"]
    assert list(verdict["checks"][-1]) == ["name", "passed", "detail", "counted", "needs_count"]
    assert "gaps" not in verdict["write_outages"][0]


def test_a_long_stall_does_not_hide_a_shorter_outage_of_the_cluster_alone(tmp_path: Path) -> None:
    record(tmp_path, samples((4 * S, 8 * S)))
    history = operations((4 * S, 8 * S), (12 * S, 14 * S))
    verdict = verdict_of(tmp_path, history, faults=[fault("pause", 3 * S, 15 * S)])
    assert set(failed(verdict)) == ALWAYS | {"progress_during_faults"}
    assert "it stalled for 0 ms of the 2,020 ms that began at 12.0 s" in verdict["checks"][0]["detail"]


@pytest.mark.parametrize(("stall", "explains"), [((19700 * MS, END_US), True), ((4 * S, 8 * S), False)])
def test_an_outage_that_lasts_until_the_end_of_the_load_needs_a_stall_at_the_end(
    tmp_path: Path, stall: tuple[int, int], explains: bool
) -> None:
    record(tmp_path, samples(stall))
    history = [one for one in operations() if one.op == "query" or one.invoke < 19700 * MS]
    assert failed(verdict_of(tmp_path, history)) == ([] if explains else ["write_outages"])


@pytest.mark.parametrize("name", ["writes_in_log", "ages_true", "replicas_complete", "no_surprise", "hr_at_10", "poison_gone"])
def test_no_stall_excuses_a_check_of_safety(tmp_path: Path, name: str) -> None:
    record(tmp_path, samples((0, END_US)))
    verdict = verdict_of(tmp_path, operations(SILENCE), Check(name, False, "broken", 1))
    assert (exit_code(verdict), failed(verdict)) == (FAILED, [name])


@pytest.mark.parametrize(
    ("stall", "surprises", "code"),
    [((20 * S, 50 * S), [], VOID), ((20 * S, 40 * S), [], FAILED), ((20 * S, 50 * S), ["n1"], FAILED)],
)
def test_a_node_may_be_behind_at_the_end_only_if_it_had_hardly_any_time(
    tmp_path: Path, stall: tuple[int, int], surprises: list[str], code: int
) -> None:
    record(tmp_path, samples(stall, cause="nodes_us"))
    verdict = verdict_of(tmp_path, operations(), caught_up=False, duration_s=50, surprises=surprises)
    assert (exit_code(verdict), "all_recovered" in failed(verdict)) == (code, code == FAILED)


@pytest.mark.parametrize("waiting", [0.1, 0.5])
def test_a_run_that_is_void_anyway_names_the_machine_if_that_was_busy(tmp_path: Path, waiting: float) -> None:
    record(tmp_path, samples(waiting=waiting))
    verdict = verdict_of(tmp_path, operations(), faults=[fault("members", 5 * S, 9 * S, bit=False)])
    assert exit_code(verdict) == VOID
    assert (f"{BUSY_MACHINE} during members" in sentence(verdict)) is (waiting == 0.5)


@pytest.mark.parametrize("waiting", [0.1, 0.5])
def test_a_run_with_too_few_cuts_names_the_machine_if_that_was_busy(tmp_path: Path, waiting: float) -> None:
    record(tmp_path, samples(waiting=waiting))
    verdict = verdict_of(tmp_path, operations(), min_cuts=2)
    assert exit_code(verdict) == VOID
    assert (f"{BUSY_MACHINE} to recover in time" in sentence(verdict)) is (waiting == 0.5)


@pytest.mark.parametrize(
    ("nodes", "said"),
    [
        (1.5, f"{OWN_PROCESSES}: the nodes used 1.5 cores, the drill and its relay 0.4, and other programs 0.1"),
        (0.6, f"{OTHER_PROGRAMS}: the nodes used 0.6 cores, the drill and its relay 0.4, and other programs 1.0"),
    ],
)
@pytest.mark.parametrize(("silences", "min_cuts"), [([SILENCE], 1), ([], 2)], ids=["late answers", "too few cuts"])
def test_a_void_run_says_who_took_the_cpu(tmp_path: Path, nodes: float, said: str, silences: list[Any], min_cuts: int) -> None:
    used = {"nodes_cpu_us": int(nodes * SAMPLE_US), "harness_cpu_us": int(0.4 * SAMPLE_US), "all_cpu_us": 2 * SAMPLE_US}
    record(tmp_path, [sample._replace(**used) for sample in samples(waiting=1.0)])
    verdict = verdict_of(tmp_path, operations(*silences), min_cuts=min_cuts)
    assert exit_code(verdict) == VOID, explained(verdict)
    assert said in sentence(verdict)


def test_the_cpu_is_blamed_on_those_who_used_it_during_the_stall() -> None:
    taken = [Sample(at, nodes_cpu_us=SAMPLE_US // 2, all_cpu_us=SAMPLE_US // 2) for at in range(0, END_US, SAMPLE_US)]
    stalls = Stalls([one._replace(all_cpu_us=2 * SAMPLE_US) if 5 * S < one.t <= 6 * S else one for one in taken])
    assert OTHER_PROGRAMS in stalls.blame(5 * S, 6 * S, origin_us=0)
    assert OWN_PROCESSES in stalls.blame(7 * S, 8 * S, origin_us=0)


def test_samples_of_an_earlier_release_blame_nobody() -> None:
    stalls = Stalls(samples(waiting=0.6))
    assert stalls.blame(5 * S, 6 * S, origin_us=0) == stalls.describe(5 * S, 6 * S, origin_us=0)


# A whole run folder

BLACKOUT = """
[[cuts]]
at_s = 0.5
dark_s = 1.5
domain = "all"

[require]
min_cuts = 1
max_outage_ms = 1000
min_writes_per_s = 1
cut_between_write_and_fsync = false
unsynced_bytes = false
"""


@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_the_verdict_is_made_again_from_the_samples_in_the_folder(tmp_path: Path) -> None:
    plan, folder = made(tmp_path, KV.format(nodes=3) + BLACKOUT), tmp_path / "run"
    verdict = run(plan, folder)
    assert "write_outages" in failed(verdict)
    assert not (folder / STALLS_FILE).exists()
    (outage,) = verdict["write_outages"]
    record(folder, samples((outage["begin_us"], outage["end_us"])))
    verdict = judge(folder, plan, None)
    assert exit_code(verdict) == VOID, explained(verdict)
    assert BUSY_MACHINE in render(folder).read_text(encoding="utf-8")


@pytest.mark.parametrize("waiting", [0.1, 0.5])
def test_a_run_that_was_not_possible_names_the_machine_if_that_was_busy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, waiting: float
) -> None:
    def give_up(drill: Drill[Any]) -> None:
        record(drill.folder, samples(waiting=waiting))
        raise ClusterError("no leader")

    monkeypatch.setattr(Drill, "run", give_up)
    with pytest.raises(ClusterError, match="the run was not possible: no leader") as raised:
        run(made(tmp_path, KV.format(nodes=3) + BLACKOUT), tmp_path / "run")
    assert (BUSY_MACHINE in str(raised.value)) is (waiting == 0.5)
