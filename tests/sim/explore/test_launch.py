"""Tests of `run_campaign`."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys

import pytest

from sim.explore import run_campaign
from sim.faults.fault import FaultError


def command(line: str) -> dict:
    words = [sys.executable, "-m", "sim.cli", *shlex.split(line)[1:], "--json"]
    return json.loads(subprocess.run(words, capture_output=True, timeout=120).stdout)


@pytest.mark.process
def test_one_call_runs_the_same_campaign_as_the_command() -> None:
    result = run_campaign(3, first=5, nodes=3, clients=2, faults="partition", jobs=1)
    assert (result.passed, result.seeds, result.failures, result.void_reasons) == (True, 3, (), ())
    assert sum(result.faults.values()) > 0
    printed = command("ridethrough partition explore --seeds 3 --first 5 --nodes 3 --clients 2 --fault partition --jobs 1")
    assert result.digest in printed.values()


@pytest.mark.process
def test_a_failing_seed_is_a_result_with_a_command_that_repeats_it(monkeypatch: pytest.MonkeyPatch, request) -> None:
    monkeypatch.setenv("PYTHONPATH", str(request.config.rootpath / "tests" / "support"))
    result = run_campaign(20, nodes=3, clients=2, oracles=["picky_oracle:NobodyDies"], stop_after=1, jobs=1)
    assert not result
    (failure,) = result.failures
    again = command(failure.replay)
    assert (again["seed"], again["outcome"], again["text"]) == (failure.seed, "violation", failure.text)


@pytest.mark.parametrize(
    ("arguments", "words"), [({"seeds": 0}, "seeds must"), ({"jobs": 0}, "jobs must"), ({"faults": ["partiton"]}, "partition")]
)
def test_bad_arguments_are_refused(arguments: dict, words: str) -> None:
    with pytest.raises(FaultError, match=words):
        run_campaign(**arguments)
