"""Tests of how `up` waits for a leader, with an invented client and supervisor (the process that runs the nodes), and of how logs
are followed."""

import contextlib
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest
import trio
from standin_cluster import make
from trio.testing import MockClock

from node.admin.errors import ClusterError
from node.io.client.types import NodeUnavailable
from sim.local import operate
from sim.local.folder import layout
from sim.local.results import ProcessExit
from sim.local.supervisor import control
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor

pytestmark = pytest.mark.process


class FixedClient:
    """A client whose connections never change. `leader`: the leader that it knows."""

    def __init__(self, members: tuple[str, ...], connected: tuple[str, ...], leader: str | None) -> None:
        self.members, self.connected, self.leader = members, connected, leader

    async def wait_connected(self, count: int, *, leader: bool, timeout_s: float) -> None:
        if count > len(self.connected) or (leader and self.leader not in self.connected):
            await trio.sleep(timeout_s)
            raise NodeUnavailable("somebody is missing")

    async def status(self, _: str, timeout_s: float = 0) -> dict[str, Any]:
        """`up` asks who votes after the members have changed. Here, only the leader does."""
        return {"members": [name if name == self.leader else f"{name} learner" for name in self.members]}

    async def query(self, *_):
        """`up` waits until a new cluster has its model."""
        return SimpleNamespace(result=msgpack.packb({"model": 2}))


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A function that calls `up` on virtual time. `exited`: the nodes whose processes end at once."""

    def up(folder: Path, client: FixedClient, exited: tuple[str, ...] = ()) -> dict[str, Any]:
        async def answer(_: Control, operation: object) -> SimpleNamespace:
            assert operation is Supervisor.status
            await trio.lowlevel.checkpoint()
            ending = ProcessExit(code=7, at_us=0, expected=False, tail=["no room"], all_gone=True)
            phases = {place.id: "exited" if place.id in exited else "starting" for place in layout.load(folder).nodes}
            return SimpleNamespace(nodes={name: SimpleNamespace(phase=phase, last_exit=ending) for name, phase in phases.items()})

        monkeypatch.setattr(Control, "aask", answer)
        monkeypatch.setattr(control, "start", lambda *_, **__: 1)
        monkeypatch.setattr(operate, "connected", lambda _: contextlib.nullcontext(client))
        monkeypatch.setattr(trio, "run", partial(trio.run, clock=MockClock(autojump_threshold=0)))
        return operate.up(folder)

    return up


def test_a_cluster_with_a_leader_stays_up_and_a_node_that_starts_slowly_is_named(tmp_path: Path, start: Any) -> None:
    folder = make(tmp_path / "c").folder
    result = start(folder, FixedClient(("n1", "n2", "n3"), ("n1", "n2"), leader="n1"))
    assert result["ended"] == {}
    assert result["warnings"][-1] == "node n3 is still starting after 30 s; `status` shows when it serves"
    with pytest.raises(
        ClusterError, match="no leader served within 30 s: somebody is missing; node n3 ended with code 7: no room"
    ):
        start(folder, FixedClient(("n1", "n2", "n3"), ("n1", "n2"), leader=None), exited=("n3",))


def test_a_cluster_stays_up_if_only_nodes_without_a_vote_have_ended(tmp_path: Path, start: Any) -> None:
    cluster = make(tmp_path / "c", nodes=1, domains=1)
    _, learner = layout.add_node(cluster, "B")
    result = start(cluster.folder, FixedClient(("n1", learner.id), ("n1",), leader="n1"), exited=(learner.id,))
    assert result["ended"] == {learner.id: "ended with code 7: no room"}
    assert any("domain A has a quorum (1 of 1 members" in warning for warning in result["warnings"])
    with pytest.raises(ClusterError, match=f"^node n1 ended with code 7: no room; node {learner.id} ended"):
        start(cluster.folder, FixedClient(("n1",), (), leader=None), exited=("n1", learner.id))


@pytest.mark.parametrize(("count", "expected"), [(0, ["four", "five"]), (2, ["two", "three", "four", "five"])])
async def test_a_log_that_is_followed_loses_no_line_that_is_written_while_the_last_ones_are_shown(
    tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery, count: int, expected: list[str]
) -> None:
    cluster = make(tmp_path / "c", nodes=1, domains=1)
    log = cluster.node_folder("n1") / "log.jsonl"
    log.write_text("one\ntwo\nthree\nfo")
    shown: list[str] = []

    def write_more() -> None:
        with log.open("a") as file:
            file.write("ur\nfive\n")

    def show(_: str, line: str) -> None:
        if line == "two":
            write_more()
        shown.append(line)

    nursery.start_soon(operate.follow, cluster.folder, None, count, show)
    await trio.sleep(1)
    if count == 0:
        write_more()
        await trio.sleep(1)
    assert shown == expected
    nursery.cancel_scope.cancel()


async def test_following_goes_on_after_a_rotation(tmp_path: Path, autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    cluster = make(tmp_path / "c")
    log = cluster.node_folder("n1") / "log.jsonl"
    log.write_text("a long line\n")
    shown: list[str] = []
    nursery.start_soon(operate.follow, cluster.folder, "n1", 1, lambda _, line: shown.append(line))
    await trio.sleep(1)

    log.write_text("next\n")
    await trio.sleep(1)

    assert shown == ["a long line", "next"]
    nursery.cancel_scope.cancel()
