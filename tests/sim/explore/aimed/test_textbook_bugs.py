"""Default campaigns against a protocol that brings no strategies of its own, through the command line."""

import json
import subprocess
import sys

import pytest

from tests.support import tendermint

pytestmark = pytest.mark.process

AGREEMENT = "agreement and validity"


def partition(folder, *words):
    command = [sys.executable, "-m", "ridethrough", "partition", *map(str, words)]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=900, check=False)


def twins(folder, bug, *words):
    (folder / "mine.py").write_text(tendermint.source(bug))
    return partition(folder, "twins", "--protocol", "mine:Tendermint", "--jobs", 1, *words)


# `relock-keeps-old-round` is left out: it needs four particular rounds in a row, and short campaigns miss it.
@pytest.mark.parametrize(
    ("bug", "nodes", "code"),
    [
        ("no-locks", 7, 1),
        ("lock-lost-in-restart", 4, 1),
        ("old-polka-unlocks", 4, 1),
        ("valid-round-on-trust", 4, 1),
        ("valid-value-not-proposed", 4, 3),
        pytest.param("step-not-signed", 4, 1, marks=pytest.mark.slow),
    ],
)
def test_twins_catches_the_bug(tmp_path, bug, nodes, code):
    done = twins(tmp_path, bug, "--nodes", nodes, "--scenarios", 300, "--stop-after", 1)

    assert done.returncode == code, done.stdout + done.stderr
    assert "FAILED" in done.stdout


def test_the_correct_protocol_passes_although_most_runs_come_near_a_fork(tmp_path):
    summary = json.loads(twins(tmp_path, "", "--nodes", 4, "--scenarios", 16, "--json").stdout)

    assert summary["exit_code"] == 0
    assert min(summary["near_danger"].values()) >= 8


def test_short_queues_and_a_lost_member_do_not_fail_the_final_reads(tmp_path):
    (tmp_path / "mine.py").write_text(tendermint.source())

    done = partition(tmp_path, "replay", tendermint.HERE / "short-queues.json")

    assert done.returncode == 0, done.stdout + done.stderr


def test_timed_partitions_pass_a_protocol_without_locks_and_the_summary_admits_how_little_that_says(tmp_path):
    done = twins(tmp_path, "no-locks", "--no-aimed", "--scenarios", 8)

    assert done.returncode == 0
    assert "No run came near a fork" in done.stdout


def test_a_fork_shrinks_to_a_few_steps_that_the_report_tells(tmp_path):
    number = 1235393438  # release 0.6.0 prints this number, which must keep its meaning
    twins(tmp_path, "no-locks", "--scenario", number, "--save", "plan.json")

    shrunk = json.loads(partition(tmp_path, "shrink", "plan.json", "--out", "small", "--budget", 600, "--json").stdout)

    [attack] = shrunk["plan"]["schedule"][0]["params"]["attacks"]
    assert len(attack["steps"]) <= 3
    assert shrunk["oracle"] == AGREEMENT
    assert any("precommit" in line for line in shrunk["last_attack"])
    assert "later round" in (tmp_path / "small/plan.txt").read_text()
