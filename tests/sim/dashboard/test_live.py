"""Tests how the dashboard follows a cluster, counts its requests and reads their latency, and of its switches, which cut and
restore power and links."""

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from node.admin.errors import ClusterError
from node.io.http.routes import ranking
from node.io.monitoring.metrics import Metrics
from sim.dashboard import live
from sim.dashboard.feed import Feed
from sim.dashboard.live import PATHS, LiveCluster, RequestCounts, totals, watch_http
from sim.local import access
from sim.local.folder import layout
from sim.local.folder.layout import marked
from sim.local.folder.ports import HOST
from sim.local.supervisor.control import Control
from sim.local.supervisor.daemon import EVENTS_FILE


class FakeSupervisor(Control):
    """Takes the place of `sim.local.supervisor.control.Control` and records the calls."""

    def __init__(self, folder: Path) -> None:
        self.calls: list[tuple[str, dict[str, Any]]] = []

    async def acall(self, op: str, **args: Any) -> dict[str, Any]:
        self.calls.append((op, args))
        return {"label": "", "laid_at": 0, "kind": "", "healed_at": 0, "counts": {}, "by_direction": []}  # serves all link faults


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(live, "Control", FakeSupervisor)
    return layout.create(tmp_path / "c", 3, 2, settings={"storage": {"reserve_bytes": 0}}).folder


async def test_each_switch_calls_an_operation_of_the_supervisor(cluster: Path) -> None:
    shown = LiveCluster(cluster, Feed())
    for action, target in (("cut", "A"), ("restore", "A"), ("block", "n3 n1"), ("unblock", "n1 n3")):
        await shown.switch(action, target)
    assert isinstance(shown._control, FakeSupervisor)
    assert shown._control.calls == [
        ("cut", {"domain": "A"}),
        ("restore", {"domain": "A"}),
        ("partition", {"label": "cut of n1–n3", "pairs": [["n1", "n3"], ["n3", "n1"]]}),
        ("heal", {"label": "cut of n1–n3"}),
    ]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("action", "target", "words"),
    [
        ("cut", "all", "no domain 'all'"),
        ("block", "n1", "no node ''"),
        ("down", "A", "no action 'down' 'A'"),
        ("load", "on", "no cluster is running"),
    ],
)
async def test_an_impossible_action_is_refused_with_the_reason(cluster: Path, action: str, target: str, words: str) -> None:
    with pytest.raises(ClusterError, match=words):
        await LiveCluster(cluster, Feed()).switch(action, target)


async def test_every_frame_contains_all_nodes_also_after_one_was_added(cluster: Path, autojump_clock: Any) -> None:
    feed = Feed()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(LiveCluster(cluster, feed).run)
        await trio.sleep(1)
        layout.add_node(layout.load(cluster), "B")
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert [node["id"] for node in feed.info["nodes"]] == ["n1", "n2", "n3", "n4"]
    frames = feed.latest(100)
    assert frames
    assert all(list(frame["nodes"]) == ["n1", "n2", "n3", "n4"] for frame in frames)


async def test_events_are_shown_once_although_the_nodes_change(cluster: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    status = {"cluster": "c", "machine": "kv", "domains": {}, "nodes": {}, "faults": {}, "started_at": 0, "now": 9}
    shown = LiveCluster(cluster, Feed())
    monkeypatch.setattr(shown._control, "acall", AsyncMock(return_value=status))
    (cluster / EVENTS_FILE).write_text('{"event": "ready", "at_us": 5, "node": "n1"}\n')
    for _ in range(2):
        shown._describe(where := access.load(cluster), where.address.members)
        assert await shown._look()
        shown._add_frame()
        layout.add_node(layout.load(cluster), "B")
    assert [event["text"] for event in shown.feed.events()] == ["n1 serves"]


async def test_nothing_can_be_switched_during_a_drill(cluster: Path, tmp_path: Path) -> None:
    shown = LiveCluster(cluster, Feed())
    with marked(cluster, tmp_path), pytest.raises(ClusterError, match="would spoil its result"):
        await shown.switch("cut", "A")
    assert isinstance(shown._control, FakeSupervisor)
    assert shown._control.calls == []
    await shown.switch("cut", "A")


RANK = "/v2/models/{name}/infer"


def test_totals_are_read_from_the_metrics_of_a_node() -> None:
    metrics = Metrics("n1", "c0ffee01", process=False)
    assert totals(metrics.render().decode()) == {"writes": (0, 0.0), "reads": (0, 0.0)}
    for path, seconds in ((RANK, 0.25), (RANK, 0.5), ("/status", 9.0)):
        metrics.http_request(path, 200, seconds)
    assert totals(metrics.render().decode()) == {"writes": (0, 0.0), "reads": (2, 0.75)}


def test_the_paths_are_those_that_nodes_serve() -> None:
    assert set(PATHS) <= {route.template for route in ranking.ROUTES}


async def test_only_requests_since_the_last_reading_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_pause(seconds: float) -> None:
        await trio.lowlevel.checkpoint()

    # Shorter intervals would also shorten the time in which a node must answer, and fail on a busy machine.
    monkeypatch.setattr(trio, "sleep", no_pause)
    metrics, found = Metrics("n1", "c0ffee01", process=False), list[tuple[str, int, int]]()
    metrics.http_request(RANK, 200, 9.0)
    answers = 0

    async def answer(stream: trio.SocketStream) -> None:
        nonlocal answers
        await stream.receive_some()
        if answers in (1, 3):
            metrics.http_request(RANK, 200, 0.25)
        answers += 1
        if answers != 3:  # one request has no answer
            await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n" + metrics.render())
        await stream.aclose()

    def add_latency(kind: str, count: int, total_us: int) -> None:
        found.append((kind, count, total_us))
        if len(found) == 2:
            nursery.cancel_scope.cancel()

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            (listener,) = await trio.open_tcp_listeners(0, host=HOST)
            nursery.start_soon(trio.serve_listeners, answer, [listener])
            nursery.start_soon(watch_http, listener.socket.getsockname()[1], add_latency)
    assert found == [("reads", 1, 250_000)] * 2


class Log:
    """A log with one write in each entry, and the counts that follow from the nodes' status."""

    def __init__(self) -> None:
        self.counts = RequestCounts()
        self.begins = {"n1": 0, "n2": 0, "n3": 0}
        """Node -> log index of the snapshot with which its process began."""
        self.time = 0
        self.started = {"n1": 0, "n2": 0, "n3": 0}

    def restart(self, node: str, snapshot: int) -> None:
        self.begins[node], self.started[node] = snapshot, self.time

    def writes(self, node: str, index: int) -> int:
        """Return the new writes when a node reports that it has applied the log up to `index`."""
        self.time += 1
        status = {
            "applied_index": index, "commands_applied": index - self.begins[node], "queries_answered": 0,
            "uptime_us": self.time - self.started[node],
        }  # fmt: skip
        return self.counts.new(node, status)[0]


def test_a_write_counts_once_although_every_node_applies_it() -> None:
    log = Log()
    assert [log.writes(node, 100) for node in ("n1", "n2", "n3")] == [0, 0, 0]
    assert [log.writes(node, 110) for node in ("n1", "n2", "n3")] == [10, 0, 0]
    assert [log.writes("n2", 115), log.writes("n1", 117), log.writes("n3", 112)] == [5, 2, 0]


def test_writes_are_counted_after_every_node_was_restarted_from_a_snapshot() -> None:
    log = Log()
    for node in log.begins:
        log.writes(node, 1000)
    for node in log.begins:
        log.restart(node, 900)
        assert log.writes(node, 1000) == 0
    assert [log.writes(node, 1010) for node in log.begins] == [10, 0, 0]


def test_old_writes_that_a_restarted_node_applies_again_do_not_count() -> None:
    log = Log()
    log.begins["n1"] = log.begins["n2"] = 900
    assert [log.writes(node, 1000) for node in ("n1", "n2")] == [0, 0]
    assert [log.writes("n3", index) for index in (10, 500, 1000)] == [0, 0, 0]  # n3 had no snapshot
    assert [log.writes(node, 1010) for node in ("n3", "n1")] == [10, 0]


def test_reads_of_a_restarted_node_count_from_its_start() -> None:
    counts = RequestCounts()
    status = {"applied_index": 1, "commands_applied": 0, "uptime_us": 1}
    assert [counts.new("n1", {**status, "queries_answered": count})[1] for count in (50, 57, 3)] == [0, 7, 3]


def test_old_writes_do_not_count_if_the_node_that_is_behind_answers_first() -> None:
    log = Log()
    assert [log.writes("n3", 10), log.writes("n1", 1000), log.writes("n3", 500), log.writes("n3", 1000)] == [0, 0, 0, 0]


def test_writes_are_counted_if_the_nodes_take_turns_in_being_ahead() -> None:
    log = Log()
    pairs = (("n1", 100), ("n2", 100), ("n1", 150), ("n2", 149), ("n2", 200), ("n1", 199), ("n1", 300), ("n2", 299))
    assert sum(log.writes(node, index) for node, index in pairs) == 200


def test_what_a_node_applies_again_after_a_restart_does_not_count_while_it_catches_up() -> None:
    log = Log()
    log.begins["n1"] = 990
    assert [log.writes(node, 1000) for node in ("n1", "n2")] == [0, 0]
    log.restart("n1", 0)
    assert [log.writes("n1", 500), log.writes("n1", 1000), log.writes("n1", 1005)] == [0, 0, 5]


def test_writes_are_counted_if_the_nodes_are_never_asked_at_the_same_moment() -> None:
    log = Log()
    assert [log.writes(node, index) for node, index in (("n1", 100), ("n2", 110), ("n1", 120), ("n2", 130))] == [0, 0, 10, 10]
