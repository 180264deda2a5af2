"""Repeating an `add` or `replace` that was killed finishes it, and the clients' files follow. The nodes are invented."""

import contextlib
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing
from kills import killed_at_each_step

from consensus.raft.membership import NEW, Membership, read_texts
from node.admin import blocking, connection, joining
from node.admin.deployment import files as deployment
from node.admin.deployment import systemd
from node.admin.errors import ClusterError
from node.admin.folder import node_names
from node.admin.members.deployed import invite
from node.io.client import file as client_file
from node.io.client.types import NotDone
from node.io.durable_file import replace
from node.io.security.revocation import read_revoked
from sim.local import members
from sim.local.folder import layout

pytestmark = pytest.mark.process


class Leader:
    """A client of a cluster that has its members in a file, so that they outlive a killed command. A change makes one step each
    time that somebody asks for the status, unless it waits for a new node on another host."""

    leader = "n1"
    links = ()

    def __init__(self, folder: Path) -> None:
        self.path = folder / "members.txt"
        self.new_nodes_run = (folder / layout.CLUSTER_FILE).exists() or (folder / "started").exists()

    @property
    def membership(self) -> Membership:
        return read_texts(self.path.read_text().splitlines() if self.path.exists() else ["n1", "n2"])

    def _store(self, membership: Membership | None) -> None:
        if membership is not None:
            replace(self.path, "\n".join(membership.texts).encode())

    async def wait_connected(self, *_: Any, **__: Any) -> None:
        pass

    async def status(self, _: str) -> dict[str, Any]:
        now = self.membership
        self._store(now.following([one.name for one in now.members if self.new_nodes_run or one.stage != NEW]))
        fixed = {"node": "n1", "term": 1, "role": "leader", "leader": "n1", "silent": [], "spare": 0, "quarantined": None}
        return {**fixed, "members": list(now.texts), "members_settled": not now.changing, "commit_index": 1, "applied_index": 1}

    async def change_members(self, wanted: list[str], seen: list[str]) -> None:
        if self.membership.joint or list(self.membership.texts) != seen:
            raise NotDone("another change is under way")
        self._store(self.membership.towards(read_texts(wanted)))


@pytest.fixture(autouse=True)
def invented(monkeypatch: pytest.MonkeyPatch) -> None:
    supervisor = SimpleNamespace(running=True, ask=lambda *_, **__: SimpleNamespace(ended={}, usable_domains=dict, nodes={}))
    monkeypatch.setattr(members, "Control", lambda _: supervisor)
    monkeypatch.setattr(connection, "connected", lambda where: contextlib.nullcontext(Leader(where.folder)))
    monkeypatch.setattr(blocking, "run", lambda *call: trio.run(*call, clock=trio.testing.MockClock(autojump_threshold=0)))
    monkeypatch.setattr(systemd, "copy_program", Path.mkdir)


@pytest.fixture
def local(tmp_path: Path) -> Path:
    folder = layout.create(tmp_path / "start", 2, 2, "kv", settings={"storage": {"reserve_bytes": 0}}).folder
    (folder / "clients" / "shop").mkdir()
    shutil.copy(folder / "client.toml", folder / "clients" / "shop")
    return folder


@pytest.fixture
def remote(tmp_path: Path) -> Path:
    folder, hosts = tmp_path / "start", deployment.read_hosts(["127.0.0.1=A", "127.0.0.2=B"], 7101)
    deployment.create(folder, hosts, systemd.Systemd(), machine="kv", http_port=8101)
    shop = Path(shutil.copytree(folder / "clients" / "default", folder / "clients" / "shop")) / "client.toml"
    shop.write_text(shop.read_text().replace("key.pem", "own-key.pem"))
    return folder


def quiet(_: object) -> None:
    pass


def listed(folder: Path) -> list[str]:
    """The members in the clients' files, which must all agree."""
    [names] = {tuple(one.id for one in client_file.load(path).members) for path in folder.rglob("client.toml")}
    return sorted(names)


def has_ended(folder: Path) -> bool:
    """Whether the command that adds n3 has made its last step."""
    return "n3" in Leader(folder).membership.names and not (folder / joining.FILE).exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "after"),
    [
        (lambda folder: members.add(folder, None, 60, quiet), ["n1", "n2", "n3"]),
        (lambda folder: members.replace(folder, "n2", None, 60, quiet), ["n1", "n3"]),
    ],
    ids=["add", "replace"],
)
def test_repeating_a_killed_change_of_a_local_cluster_finishes_it(
    change: Callable[[Path], object], after: list[str], local: Path, tmp_path: Path
) -> None:
    ended = 0
    for folder in killed_at_each_step(change, tmp_path, local):
        if has_ended(folder):
            ended += 1
        else:
            change(folder)
        assert node_names(folder) == ["n1", "n2", "n3"]
        assert list(Leader(folder).membership.voters) == listed(folder) == after
        assert [place.id for place in layout.load(folder).nodes] == after
        assert not (folder / joining.FILE).exists()
    assert ended == 1, "only a kill after the last step leaves nothing to repeat"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "replaced", "after"),
    [("127.0.0.3=C", None, ["n1", "n2", "n3"]), ("127.0.0.3=B", "n2", ["n1", "n2", "n3"]), ("127.0.0.2=B", "n2", ["n1", "n3"])],
    ids=["add", "replace", "replace in place"],
)
def test_repeating_a_killed_change_of_a_deployed_cluster_finishes_it(
    host: str, replaced: str | None, after: list[str], remote: Path, tmp_path: Path
) -> None:
    def change(folder: Path) -> None:
        invite(folder, host, replaced)

    ended = 0
    for folder in killed_at_each_step(change, tmp_path, remote):
        if has_ended(folder):
            ended += 1
        else:
            change(folder)
        assert node_names(folder) == sorted(Leader(folder).membership.names) == ["n1", "n2", "n3"]
        assert listed(folder) == after
        assert not (folder / joining.FILE).exists()
    assert ended == 1, "only a kill after the last step leaves nothing to repeat"


def interrupt(said: object) -> None:
    if not isinstance(said, str) or said.startswith("members:"):
        raise KeyboardInterrupt


def test_only_the_same_request_takes_up_an_unfinished_node(local: Path) -> None:
    with pytest.raises(KeyboardInterrupt):
        members.add(local, "A", 60, interrupt, learner=True)
    assert members.add(local, "A", 60, quiet)["node"] == "n4"
    assert members.add(local, None, 60, quiet, learner=True)["node"] == "n3"
    assert members.add(local, None, 60, quiet, learner=True)["node"] == "n5"


def test_a_replacement_that_was_given_up_is_not_taken_up_again(local: Path) -> None:
    with pytest.raises(KeyboardInterrupt):
        members.replace(local, "n2", None, 60, interrupt)
    with pytest.raises(ClusterError, match="n2 is being replaced by n3 in domain B"):
        members.replace(local, "n2", "A", 60, quiet)
    members.remove(local, "n3", 60, quiet)
    assert members.replace(local, "n2", "A", 60, quiet)["node"] == "n4"


def test_a_node_that_has_joined_meanwhile_is_not_copied_again(remote: Path) -> None:
    with pytest.raises(KeyboardInterrupt):
        invite(remote, "127.0.0.2=B", "n2", announce=interrupt)
    (remote / "started").touch()
    while Leader(remote).membership.changing:
        members.show(remote)
    result = invite(remote, "127.0.0.2=B", "n2")
    assert (result["node"], result["joined"]) == ("n3", True)


def test_the_files_of_all_clients_follow_the_members_and_the_operator_is_told(remote: Path) -> None:
    said: list[str] = []
    invite(remote, "127.0.0.2=B", "n2")
    assert listed(remote) == ["n1", "n3"]
    members.remove(remote, "n3", 60, said.append)
    assert listed(remote) == ["n1", "n2"]
    assert "a copy of clients/default or clients/monitoring or clients/shop, copy it to them again" in said[-1]
    assert client_file.load(remote / "clients" / "shop").tls.key.name == "own-key.pem"
    assert "node/n3" in read_revoked(remote / "clients" / "shop" / "revoked.txt")[0]


def test_the_warnings_about_a_deployed_cluster_count_voters(remote: Path) -> None:
    assert invite(remote, "127.0.0.3=C", None)["warnings"] == []
    assert invite(remote, "127.0.0.4=A", None, learner=True)["warnings"] == []
    assert "domain D has a quorum (4 of 7 votes" in invite(remote, "127.0.0.5=D", None, votes=4)["warnings"][0]
