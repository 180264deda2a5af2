"""Tests of interrupted and slow changes of the members. The cluster's nodes are invented."""

import contextlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from node.admin import blocking, connection
from node.admin.deployment import files as deployment
from node.admin.deployment.systemd import Systemd
from node.admin.errors import ClusterError
from node.admin.members import member_changes
from node.admin.members.deployed import invite as invite_node
from sim.local import members
from sim.local.folder import layout


class Interrupted:
    """A client whose user presses Ctrl-C during the call `during`."""

    leader = "n1"
    links = ()

    def __init__(self, during: str) -> None:
        self.during = during

    def _call(self, name: str) -> None:
        if name == self.during:
            raise KeyboardInterrupt

    async def wait_connected(self, *_: Any, **__: Any) -> None:
        self._call("wait_connected")

    async def status(self, _: str) -> dict[str, Any]:
        self._call("status")
        return {"node": "n1", "role": "leader", "term": 1, "timeout_us": 1, "members": ["n1", "n2", "n3"], "silent": []}

    async def change_members(self, *_: Any) -> None:
        self._call("change_members")


@pytest.mark.medium
def test_an_invitation_that_was_interrupted_before_its_first_request_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "hosts"
    hosts = deployment.read_hosts(["127.0.0.1=A", "127.0.0.2=B", "127.0.0.3=C"], 7000)
    deployment.create(folder, hosts, Systemd(), machine="kv", http_port=7001)

    def invite(client: Interrupted) -> str:
        monkeypatch.setattr(connection, "connected", lambda _: contextlib.nullcontext(client))
        return str(invite_node(folder, "127.0.0.4=D", None)["node"])

    def known() -> list[str]:
        made = deployment.load(folder)
        assert made is not None
        assert {one.id for one in made.members} == {path.name for path in (folder / "nodes").iterdir()}
        return [one.id for one in made.members]

    describe = deployment._describe

    def interrupted_once(*args: Any) -> None:
        describe(*args)
        monkeypatch.setattr(deployment, "_describe", describe)
        raise KeyboardInterrupt

    monkeypatch.setattr(deployment, "_describe", interrupted_once)
    for during in ("writing the files", "wait_connected", "status"):
        with pytest.raises(KeyboardInterrupt):
            invite(Interrupted(during))
        assert known() == ["n1", "n2", "n3"]
    with pytest.raises(KeyboardInterrupt):
        invite(Interrupted("change_members"))
    assert known() == ["n1", "n2", "n3", "n4"]  # the change may have begun


class SlowToApply:
    """A cluster that changes its members at once. It has 1,000 log entries and commits 100 a second. The new node, n4, applies
    `speed` entries a second."""

    leader = "n1"
    links = ()

    def __init__(self, folder: Path, speed: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.members = ["n1", "n2", "n3"]
        self.speed = speed
        self.lag_at_removal: int | None = None
        self.clock = trio.testing.MockClock(autojump_threshold=0)
        layout.create(folder, 3, 3, "kv", settings={"storage": {"reserve_bytes": 0}})
        supervisor = SimpleNamespace(running=True, ask=lambda *_, **__: SimpleNamespace(ended={}))
        monkeypatch.setattr(members, "Control", lambda _: supervisor)
        monkeypatch.setattr(connection, "connected", lambda _: contextlib.nullcontext(self))
        monkeypatch.setattr(blocking, "run", lambda *call: trio.run(*call, clock=self.clock))

    async def wait_connected(self, *_: Any, **__: Any) -> None:
        pass

    async def status(self, node: str) -> dict[str, Any]:
        commit = 1000 + int(100 * trio.current_time())
        applied = min(commit, int(self.speed * trio.current_time())) if node == "n4" else commit
        fixed = {"role": "leader", "leader": "n1", "members_settled": True, "silent": [], "spare": 1, "quarantined": None}
        return {**fixed, "node": node, "term": 1, "members": self.members, "commit_index": commit, "applied_index": applied}

    async def change_members(self, wanted: list[str], _: list[str]) -> None:
        self.members = wanted
        if "n2" not in wanted:
            status = await self.status("n4")
            self.lag_at_removal = status["commit_index"] - status["applied_index"]


def test_a_node_is_replaced_only_when_the_new_one_has_applied_the_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, said = SlowToApply(tmp_path / "c", 200, monkeypatch), list[str]()
    assert members.replace(tmp_path / "c", "n2", None, 60, said.append)["removed"] == "n2"
    assert [text.split()[:2] for text in cluster.members] == [["n1"], ["n3"], ["n4", "voter"]]
    assert cluster.lag_at_removal <= 100 * member_changes.LAG_SECONDS
    assert any(line.startswith("n4 has applied") for line in said)


def test_the_old_node_stays_if_the_new_one_cannot_keep_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, said = SlowToApply(tmp_path / "c", 90, monkeypatch), list[str]()
    with pytest.raises(ClusterError, match="n4 has not caught up after 60 s: it has applied"):
        members.replace(tmp_path / "c", "n2", None, 60, said.append)
    assert [text.split()[:2] for text in cluster.members] == [["n1"], ["n2"], ["n3"], ["n4", "learner"]]
    assert len(layout.load(tmp_path / "c").nodes) == 4
    assert "To finish, repeat this command" in said[-1]
