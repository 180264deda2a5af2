"""Tests of `partition.py twins` and `partition.py byzzfuzz`: their output, the options that they refuse, and replay of what they
find."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result

from consensus.bft import chain
from sim.cli.partition.lockstep import byzzfuzz, twins
from sim.explore.lockstep import campaign
from sim.explore.lockstep.campaign import Tally
from sim.explore.lockstep.lockstep import CRASH, TERMINATION, Counts, LockstepResult

pytestmark = pytest.mark.simulation

ROOT = Path(__file__).parents[4]


def run(command: click.Command, *arguments: str) -> Result:
    result = CliRunner().invoke(command, list(arguments))
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


def json_of(result: Result) -> dict[str, Any]:
    assert result.stdout.count("\n") == 1, result.stdout
    read: dict[str, Any] = json.loads(result.stdout)
    return read


def test_a_twins_campaign_reports_how_many_of_all_scenarios_it_played() -> None:
    result = run(twins, "--scenarios", "12", "--jobs", "1", "--json")
    report = json_of(result)
    assert (result.exit_code, report["exit_code"], report["findings"]) == (0, 0, [])
    assert report["played"] == 12
    assert report["total"] == 6_150_486_277_215_354_880
    assert report["total_told_apart"] == 2048**6
    assert "6,150,486,277,215,354,880 scenarios" in result.stderr
    assert "PASSED" in result.stderr


@pytest.mark.medium
def test_the_results_do_not_depend_on_the_number_of_processes() -> None:
    rows = [json_of(run(twins, "--scenarios", "120", "--rounds", "2", "--jobs", jobs, "--json")) for jobs in ("1", "2")]
    same = ("played", "dealt_doubly", "with_evidence", "committed_before_healing", "messages", "rounds_to_commit")
    assert [rows[0][name] for name in same] == [rows[1][name] for name in same]


def test_all_scenarios_are_played_if_there_are_few_enough() -> None:
    report = json_of(run(twins, "--rounds", "1", "--plain", "--nodes", "4", "--scenarios", "1000", "--jobs", "1", "--json"))
    assert report["played"] == report["total"] < 20
    assert report["total_told_apart"] == 64


@pytest.mark.medium
def test_the_replay_command_of_a_failure_gives_the_same_failure() -> None:
    asked = ("--twins", "2", "--over-budget", "--plain", "--rounds", "3", "--jobs", "1")
    result = run(twins, *asked, "--scenarios", "400", "--stop-after", "1", "--json")
    report = json_of(result)
    assert result.exit_code == report["exit_code"] in (1, 3)
    row = report["findings"][0]
    words = row["replay"].split()
    assert words[:3] == ["ridethrough", "partition", "twins"]
    again = run(twins, *words[3:], "--json")
    assert again.exit_code == report["exit_code"]
    assert json_of(again)["text"] == row["text"]
    assert "round 3: {" in again.stderr


def test_a_single_scenario_is_printed_message_by_message() -> None:
    result = run(twins, "--scenario", "4711")
    assert result.exit_code == 0
    assert "round 6: {" in result.stdout
    assert ": vote for " in result.stdout
    assert "now all links work" in result.stdout
    assert "commits" in result.stdout


@pytest.mark.medium
def test_byzzfuzz_finds_a_planted_bug_and_replays_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain, "why_invalid", lambda *block: "")
    campaign.player_of.cache_clear()
    result = run(byzzfuzz, "--scope", "any", "--seeds", "50", "--jobs", "1", "--json")
    row = json_of(result)["findings"][0]
    assert result.exit_code == 1
    again = run(byzzfuzz, *row["replay"].split()[3:])
    assert again.exit_code in (1, 5)
    assert row["text"] in again.stdout
    assert "sends changed messages to" in again.stdout


@pytest.mark.medium
def test_a_campaign_of_byzzfuzz_ends_at_its_time_limit() -> None:
    report = json_of(run(byzzfuzz, "--minutes", "0.01", "--jobs", "1", "--json"))
    assert report["exit_code"] == 0
    assert report["played"] >= campaign.BATCH


@pytest.mark.medium
def test_a_campaign_whose_worker_dies_exits_as_a_crash_and_reports_what_was_played(monkeypatch: pytest.MonkeyPatch) -> None:
    real = campaign.play_batch

    def play_batch(task: Any, places: range) -> Tally:
        if places.start >= 2 * campaign.BATCH:
            os.kill(os.getpid(), signal.SIGKILL)
        return real(task, places)

    # The worker processes find the function by its name. They must find this one.
    play_batch.__module__, play_batch.__qualname__ = campaign.__name__, "play_batch"
    monkeypatch.setattr(campaign, "play_batch", play_batch)
    result = run(twins, "--scenarios", str(6 * campaign.BATCH), "--rounds", "2", "--jobs", "2", "--json")
    report = json_of(result)
    assert result.exit_code == report["exit_code"] == 5
    assert "a worker process died" in report["died"]
    assert report["played"] < 6 * campaign.BATCH
    assert "FAILED: a worker process died" in result.stderr


@pytest.mark.parametrize(
    ("command", "arguments", "word"),
    [
        (twins, ("--twins", "2"), "--over-budget"),
        (twins, ("--nodes", "4", "--lie", "2", "--stop", "2"), "members"),
        (twins, ("--rounds", "1", "--plain", "--scenario", "99999"), "there is no scenario 99999"),
        (twins, ("--nodes", "31"), "fewer"),
        (twins, ("--nodes", "4", "--twins", "4", "--over-budget"), "at least one honest node"),
        (byzzfuzz, ("--nodes", "3"), "this cluster tolerates none"),
    ],
)
def test_impossible_options_are_refused_with_the_reason(command: click.Command, arguments: tuple[str, ...], word: str) -> None:
    result = run(command, *arguments, "--json")
    assert result.exit_code == json_of(result)["exit_code"] == 2
    assert word in result.stderr


def test_exit_codes_distinguish_violations_crashes_missing_progress_and_void_campaigns() -> None:
    def code(*oracles: str) -> int:
        tally = Tally()
        for number, oracle in enumerate(oracles):
            tally.add(LockstepResult(number, oracle, "", lied=True, counts=Counts(early=1)))
        return tally.exit_code(byzantine=True)

    assert code("") == 0
    assert code("", TERMINATION) == 3
    assert code(TERMINATION, CRASH) == 5
    assert code(CRASH, "agreement", TERMINATION) == code("blame") == 1
    assert code() == 4
    idle = Tally()
    idle.add(LockstepResult(0))
    assert idle.exit_code(byzantine=True) == 4
    assert idle.void(byzantine=False) == ["nothing was ever committed before the links were healed"]


@pytest.mark.process
def test_a_mutant_fails_and_the_replay_command_has_its_name() -> None:
    words = ["--nodes", "5", "--rounds", "2", "--plain", "--scenario", "786", "--mutant", "quorum-of-three-f-plus-one-only"]
    command = [sys.executable, "scripts/partition.py", "twins", "--json", *words]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    report = json.loads(done.stdout)
    assert (done.returncode, report["oracle"]) == (1, "agreement")
    assert report["replay"].endswith("--mutant quorum-of-three-f-plus-one-only --scenario 786")


@pytest.mark.process
def test_an_unknown_mutant_is_bad_input() -> None:
    command = [sys.executable, "scripts/partition.py", "byzzfuzz", "--mutant", "quorum-one-shot"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "did you mean 'quorum-one-short'" in done.stderr
