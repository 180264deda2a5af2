"""Tests that many stalls cannot hide one violation."""

import json
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from consensus.core import Out, Refusal
from sim.cli.partition import explore
from sim.cli.partition.output import ending
from sim.engine import Engine
from sim.examples.fixed_leader import FixedLeader
from sim.explore import campaign as campaigns
from sim.explore import run_campaign, worker
from sim.explore.campaign import Campaign
from sim.explore.failure_kinds import by_kind, examples, signature
from sim.explore.lockstep.campaign import KEPT, Tally
from sim.explore.request import Request
from sim.explore.summary import Summary
from sim.explore.worker import Batch
from sim.virtual.oracles.standard import CommittedLog
from sim.virtual.plan import Plan
from sim.virtual.records.result import CRASH, LIVENESS, VIOLATION, RunResult
from sim.virtual.world import World

SEEDS = 100
RARE = {
    70: (CRASH, "crash", "n1: KeyError: 3 (mine.py:7)"),
    75: (CRASH, "crash", "n2: ProtocolError: cannot send a message"),
    80: (VIOLATION, "committed log", "two entries at index 4"),
    90: (VIOLATION, "one leader", "two leaders in term 2"),
}
EXCEPTIONS = {70: "KeyError mine.py", 75: "ProtocolError"}
NAMES = ["committed log", "one leader", "crash: KeyError mine.py", "crash: ProtocolError", "liveness"]


def failure(seed: int) -> RunResult:
    outcome, oracle, text = RARE.get(seed, (LIVENESS, "liveness", f"stall {seed}"))
    return RunResult(Plan(seed), outcome, oracle, text, exception=EXCEPTIONS.get(seed, ""))


@pytest.fixture
def engine(monkeypatch: pytest.MonkeyPatch) -> Iterator[Engine]:
    """Every seed stalls, except the `RARE` ones."""
    monkeypatch.setattr(campaigns, "run_batch", lambda request, seeds, code: Batch([failure(seed) for seed in seeds]))
    with ThreadPoolExecutor(1) as executor:
        yield Engine(executor, 1, "", lambda: None, "a thread")


def summary_of(engine: Engine, stop_after: int = 0) -> Summary:
    return campaigns.run(Campaign(request=Request(), seeds=SEEDS, stop_after=stop_after), engine, lambda now: None)


def test_each_kind_is_shown_and_gets_a_report_safety_first(
    engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(explore, "replay", lambda *arguments: None)
    monkeypatch.setattr(explore, "write", lambda folder, replayed: folder)
    with pytest.raises(SystemExit, match="1"):
        explore.finish(summary_of(engine), None, as_json=True)
    printed = capsys.readouterr()
    found = json.loads(printed.out)
    kinds = found["failure_kinds"]
    assert [(kind["name"], kind["count"]) for kind in kinds] == list(zip(NAMES, (1, 1, 1, 1, 96), strict=True))
    assert [Path(kind["folder"]).name for kind in kinds] == ["seed-80", "seed-90", "seed-70", "seed-75", "seed-0"]
    assert Path(kinds[0]["folder"]).parent.name.endswith("-explore-80")
    assert [len(found[key]) for key in ("violations", "crashes", "liveness")] == [2, 2, 96]
    places = [printed.err.index(f"    {failure(seed).text}\n") for seed in (80, 90, 70, 75, 0)]
    assert places == sorted(places)
    assert "50 more seeds failed" in printed.err
    assert "96           0  liveness failure\n" in printed.err
    assert "FAILED: 100 of 100 seeds ended in a violation (2) or a crash (2) or a liveness failure (96)" in printed.err


def test_from_python_the_failures_come_by_kind_safety_first(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "start", lambda *arguments: nullcontext(engine))
    result = run_campaign(SEEDS, machine="kv")
    assert list(result.kinds) == NAMES
    assert [one.seed for one in result.failures[:6]] == [80, 90, 70, 75, 0, 1]
    assert len(result.failures) == SEEDS


@pytest.mark.parametrize(
    ("stop_after", "next_seed", "warns"), [(5, 5, True), (81, 81, False), (SEEDS, None, False), (0, None, False)]
)
def test_a_campaign_that_stops_early_without_a_violation_says_that_one_may_follow(
    engine: Engine, stop_after: int, next_seed: int | None, warns: bool
) -> None:
    summary, replays = summary_of(engine, stop_after), dict.fromkeys(range(SEEDS), "")
    assert summary.as_json(replays, {})["next_seed"] == next_seed
    assert any(f"before seed {next_seed}, without a violation" in line for line in ending(summary, replays)) == warns


def test_kinds_take_turns_and_each_gets_one_example() -> None:
    kinds = by_kind(["l1", "l2", "l3", "v1", "v2", "v3"], lambda name: (VIOLATION if name[0] == "v" else LIVENESS, ""))
    assert [examples(kinds, limit) for limit in (1, 3)] == [["v1", "l1"], ["v1", "v2", "l1"]]


def test_the_kind_of_a_crash_does_not_depend_on_its_text() -> None:
    texts = ("n1: Boom: index 1 (mine.py:1)", "n2: Boom: after a KeyError (mine.py:2)", "reworded")
    crashes = [RunResult(Plan(0), CRASH, "crash", text, exception="Boom mine.py") for text in texts]

    assert set(map(signature, crashes)) == {(CRASH, "crash: Boom mine.py")}


def test_twins_and_byzzfuzz_keep_a_violation_that_follows_many_stalls() -> None:
    counts = SimpleNamespace(early=0, messages=0, cut=0)
    batch, total = Tally(), Tally()
    for oracle in ["termination"] * 2 * KEPT + ["agreement"]:
        run: Any = SimpleNamespace(lied=0, evidence=0, counts=counts, oracle=oracle, dangers=())
        batch.add(run)
    total.take(Tally(findings=batch.findings[-1:] * KEPT))
    total.take(batch)
    assert [run.oracle for run in total.findings] == ["agreement"] + ["termination"] * (KEPT - 1)


class Stalls(FixedLeader):
    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        return super().propose(payloads, now, out) if len(self.log) < 40 else self.refusal


class StallsAfterStaleReads(Stalls):
    def read(self, token: int, now: int, out: Out, lazy: bool = False) -> None:
        out.reads.append((token, 0))

    def _deliver(self, out: Out) -> None:
        if self.node == self.leader:  # so the followers answer from their first state
            super()._deliver(out)


@pytest.mark.simulation
def test_a_stall_does_not_hide_a_wrong_answer_in_the_same_run() -> None:
    plan = Plan(1, nodes=3, duration=1_000_000, patience=200_000)
    stalled, wrong = (
        # No oracle that judges answers during the run, so that only the final checks can find them wrong.
        World(replace(plan, protocol=f"{__name__}:{core.__name__}"), [CommittedLog]).run()
        for core in (Stalls, StallsAfterStaleReads)
    )
    assert stalled.outcome == LIVENESS
    assert (wrong.outcome, wrong.oracle.partition(":")[0]) == (VIOLATION, "history")
