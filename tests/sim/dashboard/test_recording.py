"""Tests the playback of finished runs, and of one that is still being written."""

import json
from pathlib import Path
from typing import Any

import pytest
from invented_run import InventedRun, invent, invent_of_system

from node.admin.errors import ClusterError
from sim.dashboard import recording
from sim.dashboard.recording import Follower, play_back

SECONDS = 24


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return invent(tmp_path_factory.mktemp("run") / "folder", SECONDS)


def lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def leader(frame: dict[str, Any]) -> str | None:
    return next((node for node, state in frame["nodes"].items() if state["state"] == "leader"), None)


@pytest.mark.medium
def test_a_run_is_played_back_with_its_cuts_leaders_and_requests(run: Path) -> None:
    feed, made = play_back(run), InventedRun(SECONDS, 3)
    frames = feed.latest(10_000)
    assert len(frames) == pytest.approx(4 * SECONDS, abs=2)
    for cut in made.cuts:
        assert cut.restored_at_us is not None
        during = [frame for frame in frames if cut.at_us + 250_000 < frame["t"] < cut.restored_at_us]
        assert during
        assert all(frame["dark"] == [cut.domain] for frame in during)
        assert all(frame["nodes"][node] == {"state": "no power"} for frame in during for node in cut.nodes)
    assert list(dict.fromkeys(filter(None, map(leader, frames)))) == [lead[0] for lead in made.leads]
    written = sum(operation["op"] == "write" for operation in lines(run / "history.jsonl"))
    assert sum(frame["writes"]["per_s"] for frame in frames) / 4 == pytest.approx(written, rel=0.02)
    assert feed.info["title"] == "quick, seed 3: passed"
    assert not feed.info["roles_only"]


@pytest.mark.medium
def test_a_long_run_has_a_limited_number_of_frames(run: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recording, "MAX_FRAMES", 20)
    frames = play_back(run).latest(10_000)
    assert 18 <= len(frames) <= 22
    assert {"n1", "n3", "n5"} <= set(map(leader, frames))


def test_new_frames_appear_while_a_run_is_still_being_written(run: Path, tmp_path: Path) -> None:
    samples = sorted(lines(run / "metrics.jsonl"), key=lambda row: row["t"])
    made = InventedRun(SECONDS, 3)
    domains = {node: next(row["domain"] for row in samples if row.get("node") == node) for node in ("n1", "n2", "n3", "n4", "n5")}
    follower = Follower(tmp_path, domains)
    assert list(follower.read()) == []
    shown: list[dict[str, Any]] = []
    with (tmp_path / "metrics.jsonl").open("w") as file:
        for part in range(0, len(samples), 100):
            file.write("".join(json.dumps(row) + "\n" for row in samples[part : part + 100]))
            file.flush()
            found = [frame for frame, _ in follower.read()]
            assert found
            assert found[-1]["t"] > samples[part]["t"]
            shown += found
    assert [frame["t"] for frame in shown] == sorted({frame["t"] for frame in shown})
    assert leader(shown[-1]) == made.leads[-1][0]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (None, "it has no metrics.jsonl"),
        ("", "no samples"),
        ('{"t": 1}\n', "damaged"),
        ('{"t": "x", "node": 5, "domain": 1}\n', "damaged"),
    ],
)
def test_a_run_that_cannot_be_played_back_is_refused_with_the_reason(tmp_path: Path, text: str | None, words: str) -> None:
    if text is not None:
        (tmp_path / "metrics.jsonl").write_text(text)
    with pytest.raises(ClusterError, match=words):
        play_back(tmp_path)


def test_a_run_of_another_program_is_played_back_with_roles_power_links_and_writes(tmp_path: Path) -> None:
    feed = play_back(invent_of_system(tmp_path / "run"))
    frames = {frame["t"] / 1e6: frame for frame in feed.latest(100)}

    def states(second: float) -> list[str]:
        return [node["state"] for node in frames[second]["nodes"].values()]

    assert states(1.5) == ["leader", "follower", "follower"]
    assert frames[1.5]["blocked"] == []
    assert frames[1.5]["writes"] == {"per_s": 8.0, "ms": 2.0}
    assert states(3.5) == ["leader", "leader", "follower"]
    assert frames[3.5]["blocked"] == [("n1", "n2"), ("n1", "n3")]
    assert states(5.5) == ["no answer", "leader", "no power"]
    assert states(6.5) == ["follower", "leader", "follower"]
    assert [event["text"] for event in feed.events()] == [
        "n1 leads",
        "cut: n1→n2, n1→n3",
        "n2 leads",  # once, although n1 goes on claiming the role
        "ended: fault 1",
        "n1 is killed",
        "domain C lost its power",
        "n1 is started",
        "domain C has power again",
    ]
    assert feed.info["roles_only"]


def test_a_failed_check_shows_in_the_title_even_if_the_run_is_void(tmp_path: Path) -> None:
    path = invent(tmp_path / "run", 12) / "verdict.json"
    verdict = json.loads(path.read_text()) | {"passed": False, "void": True, "system": {"name": "etcd"}}
    verdict["checks"][0]["passed"] = False
    path.write_text(json.dumps(verdict))
    assert play_back(path.parent).info["title"] == "quick of etcd, seed 3: failed"
