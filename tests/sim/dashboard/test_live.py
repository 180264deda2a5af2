"""Tests how the dashboard follows a cluster, and of its switches, which cut and restore power and links."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from node.admin.errors import ClusterError
from sim.dashboard import live
from sim.dashboard.feed import Feed
from sim.dashboard.live import LiveCluster
from sim.local.folder import layout
from sim.local.folder.layout import marked
from sim.local.supervisor.daemon import EVENTS_FILE


class FakeSupervisor:
    """Takes the place of `sim.local.supervisor.control.Control` and records the calls."""

    def __init__(self, folder: Path) -> None:
        self.calls: list[tuple[str, dict[str, Any]]] = []

    async def acall(self, op: str, **args: Any) -> dict[str, Any]:
        self.calls.append((op, args))
        return {}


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
    status = {"domains": {}, "nodes": {}, "faults": {}, "started_at": 0, "now": 9}
    shown = LiveCluster(cluster, Feed())
    monkeypatch.setattr(shown._control, "acall", AsyncMock(return_value=status))
    (cluster / EVENTS_FILE).write_text('{"event": "ready", "at_us": 5, "node": "n1"}\n')
    for _ in range(2):
        shown._describe(layout.load(cluster))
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
