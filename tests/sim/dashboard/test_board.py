"""Tests of the frames of the dashboard. A frame is the state of the whole cluster at one moment: nodes, requests and events."""

from typing import Any

import pytest

from sim.dashboard.board import Board, rates
from sim.report.run_folder import sample

DOMAINS = {"n1": "A", "n2": "A", "n3": "B"}
STATUS = {
    "role": "follower", "term": 2, "commit_index": 90, "applied_index": 88, "age_us": 41_200, "tier": "fresh",
    "quarantined": None, "disk_free_bytes": 5_000_000_000,
}  # fmt: skip


def board_of(**changes: Any) -> Board:
    """Returns a board on which all nodes have answered. n1 leads."""
    board = Board(domains=DOMAINS)
    for node, domain in DOMAINS.items():
        leads = {"role": "leader", "commit_index": 95, "applied_index": 95} if node == "n1" else {}
        board.sample(sample(node, domain, "lit", {**STATUS, **leads, **changes}, 1_000_000))
    return board


def test_a_node_s_lag_is_its_distance_to_the_highest_commit_index() -> None:
    nodes = board_of().frame(1_000_000)["nodes"]
    assert (nodes["n1"]["state"], nodes["n1"]["lag"]) == ("leader", 0)
    assert nodes["n2"] == {
        "state": "follower", "term": 2, "applied": 88, "lag": 7, "tier": "fresh", "age_ms": 41.2, "disk_free": 5_000_000_000,
    }  # fmt: skip


def test_the_tier_of_a_quarantined_node_is_quarantined() -> None:
    assert board_of(quarantined="differs").frame(0)["nodes"]["n2"]["tier"] == "quarantined"


def test_a_node_is_no_longer_shown_as_quarantined_when_it_has_a_correct_state_again() -> None:
    board = board_of(quarantined="differs")
    board.sample({"event": "role", "t": 1_500_000, "node": "n2", "role": "candidate", "term": 3})
    assert board.frame(1_500_000)["nodes"]["n2"]["tier"] == "quarantined"
    board.sample(sample("n2", "A", "lit", STATUS, 2_000_000))
    assert board.frame(2_000_000)["nodes"]["n2"]["tier"] == "fresh"


def test_for_a_node_that_does_not_answer_the_frame_contains_the_reason() -> None:
    board = board_of()
    board.dark = {"B"}
    board.sample({**sample("n1", "A", "lit", None, 2_000_000), "reason": "n1 did not answer within 0.5 s"})
    board.sample(sample("n2", "A", "lit", None, 2_000_000))
    board.phases = {"n2": "paused"}
    nodes = board.frame(2_000_000)["nodes"]
    assert nodes == {
        "n1": {"state": "no answer", "why": "n1 did not answer within 0.5 s"},
        "n2": {"state": "paused"},
        "n3": {"state": "no power"},
    }


def test_rates_are_counted_since_the_last_frame_and_latencies_are_means() -> None:
    board = Board(domains=DOMAINS)
    board.frame(0)
    board.add_requests("writes", 30)
    board.add_latency("writes", 2, 5_000)
    frame = board.frame(500_000)
    assert (frame["writes"], frame["reads"]) == ({"per_s": 60.0, "ms": 2.5}, {"per_s": 0.0, "ms": None})
    after = board.frame(1_000_000)
    assert after["writes"] == {"per_s": 0.0, "ms": None}
    assert rates([frame, after]) == {"writes": {"per_s": 30.0, "ms": 2.5}, "reads": {"per_s": 0.0, "ms": None}}


def test_each_new_leader_is_reported_as_one_event() -> None:
    board = board_of()
    board.sample(sample("n1", "A", "lit", {**STATUS, "role": "leader"}, 2_000_000))
    board.sample(sample("n2", "A", "lit", {**STATUS, "role": "leader", "term": 3}, 3_000_000))
    board.sample(sample("n1", "A", "lit", {**STATUS, "role": "leader"}, 3_100_000))  # has not heard of term 3 yet
    assert [event["text"] for event in board.take_events()] == ["n1 leads, term 2", "n2 leads, term 3"]
    assert board.take_events() == []


@pytest.mark.parametrize(
    ("event", "words"),
    [
        ({"event": "cut", "domain": "A", "losses": {"n1": {"dropped_bytes": 1200}}}, "domain A lost its power; 1,200 unsynced"),
        ({"event": "cut", "domain": "all", "losses": {}}, "every domain lost its power"),
        ({"event": "restore", "domain": "A", "dark_us": 6_100_000}, "domain A has power again, after 6.1 s without"),
        ({"event": "partition", "label": "x", "pairs": [["n1", "n2"], ["n2", "n1"], ["n3", "n1"]]}, "cut: n1–n2, n3→n1"),
        ({"event": "partition", "label": "x", "pairs": [["n1", to] for to in "abcd"]}, "cut: 4 links"),
        ({"event": "exit", "node": "n1", "code": 2, "tail": ["no space"]}, "n1 ended with code 2: no space"),
        ({"event": "exit", "node": "n1", "code": -9, "tail": [], "expected": True}, None),
        ({"event": "alarm", "node": "n1", "alarm": "NoLeader", "raised": False}, None),
        ({"event": "an event of a later version"}, None),
    ],
)
def test_events_are_described_in_words(event: dict[str, Any], words: str | None) -> None:
    board = Board(domains=DOMAINS)
    board.event({"at_us": 7, **event})
    found = board.take_events()
    assert [one["t"] for one in found] == ([] if words is None else [7])
    assert words is None or found[0]["text"].startswith(words)


def test_a_recording_s_events_change_power_and_links() -> None:
    board = board_of()
    for event in (
        {"event": "cut", "domain": "all"}, {"event": "restore", "domain": "A"}, {"event": "silence", "domain": "A"},
        {"event": "partition", "label": "x", "pairs": [["n1", "n3"]]}, {"event": "heal", "label": "x"},
        {"event": "partition", "label": "y", "pairs": [["n1", "n2"]]},
    ):  # fmt: skip
        board.change(event)
    frame = board.frame(0)
    assert (frame["dark"], frame["silenced"], frame["blocked"]) == (["B"], ["A"], [("n1", "n2")])
