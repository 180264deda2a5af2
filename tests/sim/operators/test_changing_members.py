"""The members of deployed BFT clusters change, with one operator and with several. The nodes are real, on the loopback
addresses from 127.0.0.11 on, where no other test takes their ports while they restart."""

import http.client
import json
import shutil
import socket
import ssl
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgpack
import pytest
from four_operators import NAMES, deploy, make_committee, public_files, run
from real_node import RealNode, wait_until

from node import Consistency, kv
from node.admin.deployment import files as deployment
from node.io.client import SyncClient
from node.io.client import file as client_file
from node.io.client.types import NodeUnavailable
from node.io.config import committees
from node.io.config import file as config_file
from sim.local.folder.layout import find_ports

pytestmark = pytest.mark.slow


class Hosts:
    """Runs copies of the nodes' folders, as their hosts would."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port = find_ports(2)
        self.running: dict[str, RealNode] = {}

    def install(self, cluster: Path, *names: str) -> None:
        for name in names:
            shutil.copytree(cluster / "nodes" / name, self.folder / name, ignore=shutil.ignore_patterns("program"))
        self.start(*names)

    def start(self, *names: str) -> None:
        self.running |= {name: RealNode(self.folder / name, None) for name in names}
        for name in names:
            wait_until(partial(self._listens, name), f"{name} listens")

    def _host(self, name: str) -> str:
        return config_file.load(self.folder / name / "config.toml", check_files=False)[0].me.address.host

    def _listens(self, name: str) -> bool:
        assert self.running[name].process.poll() is None, self.running[name].words
        with socket.socket() as probe:
            return probe.connect_ex((self._host(name), self.port + 1)) == 0

    def kill(self, *names: str) -> None:
        for name in names:
            node = self.running.pop(name)
            node.process.kill()
            node.wait()

    def await_epoch(self, epoch: int, *names: str) -> None:
        """Wait until these nodes have saved the committee of this epoch."""
        folders = [self.folder / name / committees.FOLDER for name in names]
        wait_until(lambda: all(any(folder.glob(f"*-{epoch}.toml")) for folder in folders), f"{names} are in epoch {epoch}")

    def put_by_http(self, name: str, cluster: Path) -> int:
        """Write at a node with the default client's certificate, and return the HTTP status."""
        client = cluster / "clients" / "default"
        tls = ssl.create_default_context(cafile=client / "ca.pem")
        tls.load_cert_chain(client / "cert.pem", client / "key.pem")
        connection = http.client.HTTPSConnection(self._host(name), self.port + 1, context=tls, timeout=30)
        try:
            connection.request("PUT", f"/v1/kv/{name}", body=b"by http")
            return connection.getresponse().status
        finally:
            connection.close()


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    made = Hosts(tmp_path / "hosts")
    try:
        yield made
    finally:
        made.kill(*made.running)


def client_of(cluster: Path, copy: Path) -> SyncClient:
    """Return a client with a copy of the folder, as a program has it."""
    where = client_file.load(shutil.copytree(cluster / "clients" / "default", copy))
    return SyncClient(where.members, where.tls, cluster=where.cluster, signing=where.signing)


def read(client: SyncClient, key: bytes) -> Any:
    return msgpack.unpackb(client.query(kv.get(key), Consistency.LINEARIZABLE, patience_ms=20_000).result)[0]


def ask(*words: object) -> Any:
    return json.loads(run(*words, "--json"))


def members_in(cluster: Path) -> list[str]:
    made = deployment.load(cluster)
    assert made is not None
    names = [member.id for member in made.members]
    assert [member.id for member in client_file.load(cluster / "clients" / "default").members] == names
    return names


@pytest.fixture
def cluster(tmp_path: Path, hosts: Hosts) -> Path:
    """The folder of a running cluster with one operator."""
    folder = tmp_path / "cluster"
    places = [f"--host=127.0.0.1{number}=D{number}" for number in range(1, 5)]
    ports = ("--port", hosts.port, "--http-port", hosts.port + 1)
    run("deploy", folder, "--to", "systemd", "--protocol", "bft", "--machine", "kv", *places, *ports)
    hosts.install(folder, "n1", "n2", "n3", "n4")
    return folder


def test_one_operator_replaces_a_lost_key_adds_a_node_and_removes_one(cluster: Path, hosts: Hosts, tmp_path: Path) -> None:
    at = ("--folder", cluster)
    with client_of(cluster, tmp_path / "program") as client:
        client.submit(kv.put(b"first", b"1"))
        assert hosts.put_by_http("n1", cluster) == 200
        hosts.kill("n2")
        (cluster / "nodes" / "n2" / "signing.pem").unlink()

        replace = ("replace", "n2", "--new-key", "--host", "127.0.0.12=D2", *at)
        assert ask(*replace)["node"] == "n5"
        hosts.kill("n1", "n3")  # they forget the request
        hosts.start("n1", "n3")
        assert not ask(*replace)["joined"]
        hosts.install(cluster, "n5")
        hosts.await_epoch(2, "n1", "n5")

        behind = ask("status", *at)
        assert (sorted(behind["nodes"]), behind["former"], behind["has_quorum"]) == (["n1", "n3", "n4", "n5"], ["n2"], True)
        assert ask(*replace)["joined"]
        assert members_in(cluster) == ["n1", "n3", "n4", "n5"]
        run("remove", "n2", *at)
        assert "node/n2" in (cluster / "nodes" / "n5" / "revoked.txt").read_text()
        client.submit(kv.put(b"second", b"2"))

        assert ask("add", "--host", "127.0.0.16=D6", *at)["node"] == "n6"
        hosts.install(cluster, "n6")
        hosts.await_epoch(3, "n6")
        assert ask("remove", "n1", *at)["members"] == ["n3", "n4", "n5", "n6"]
        hosts.kill("n1", "n3")  # so that each write needs both new nodes

        client.submit(kv.put(b"third", b"3"))
        assert [read(client, key) for key in (b"first", b"second", b"third")] == [b"1", b"2", b"3"]
    assert [hosts.put_by_http(name, cluster) for name in ("n4", "n6")] == [200, 200]
    assert members_in(cluster) == ["n3", "n4", "n5", "n6"]
    for home in (cluster, cluster / "nodes" / "n3", cluster / "clients" / "default"):
        assert len(list((home / committees.FOLDER).iterdir())) == 4
    with client_of(cluster, tmp_path / "new program") as client:
        assert read(client, b"third") == b"3"


def test_an_invitation_that_was_given_up_changes_nothing_and_makes_room_for_another(cluster: Path, hosts: Hosts) -> None:
    at = ("--folder", cluster)
    run("add", "--host", "127.0.0.15=D5", *at)
    assert "remove n5" in run("add", "--host", "127.0.0.16=D6", *at, code=2)

    run("remove", "n5", *at)

    assert [node["status"]["facts"]["change"] for node in ask("status", *at)["nodes"].values()] == [None] * 4
    assert members_in(cluster) == ["n1", "n2", "n3", "n4"]
    hosts.kill("n3", "n4")
    refusal = run("add", "--host", "127.0.0.16=D6", *at, code=1)
    assert "n3" in refusal
    assert not (cluster / "nodes" / "n6").exists()


def test_status_names_a_node_that_cannot_save_its_committees_and_replace_brings_them(cluster: Path, hosts: Hosts) -> None:
    at = ("--folder", cluster)
    (hosts.folder / "n1" / committees.FOLDER).touch()  # a file in the way also stops root
    run("add", "--host", "127.0.0.15=D5", *at)
    hosts.install(cluster, "n5")
    hosts.await_epoch(2, "n2", "n3", "n4", "n5")

    wait_until(lambda: str(hosts.folder / "n1" / committees.FOLDER) in run("status", *at), "status names the folder")

    run("replace", "n1", *at)
    assert any((cluster / "nodes" / "n1" / committees.FOLDER).glob("*-2.toml"))


def test_three_of_four_operators_replace_the_fourth(hosts: Hosts, tmp_path: Path) -> None:
    make_committee(tmp_path, hosts.port, first_host=11)
    to = ("--to", "systemd", "--http-port", hosts.port + 1)
    folders = {name: tmp_path / name / "cluster" for name in (*NAMES, "erin")}
    for name in NAMES:
        deploy(tmp_path, name, *to)
        hosts.install(folders[name], name)
    file, keys = tmp_path / "next.toml", tmp_path / "erin" / "keys"

    def consent(name: str, *options: str) -> Any:
        return ask("consent", file, "--folder", folders[name], *options)

    with client_of(folders["alice"], tmp_path / "program") as client:
        client.submit(kv.put(b"first", b"1"))
        assert hosts.put_by_http("alice", folders["alice"]) == 200
        hosts.kill("dave")
        run("keys", keys, "--name", "erin", "--host", "127.0.0.15=D5", "--port", hosts.port)
        made = ask("committee", file, *public_files(tmp_path)[:3], keys / "member.toml", "--follows", folders["bob"])
        joined = ask("deploy", folders["erin"], "--committee", file, "--keys", keys, *to)
        assert joined["fingerprint"] == made["fingerprint"]
        hosts.install(folders["erin"], "erin")

        assert consent("carol")["consenting"] == ["carol"]
        assert consent("carol", "--withdraw")["consenting"] == []
        consent("alice")
        consent("bob")
        wait_until(lambda: "2 members have consented" in run("consent", file, "--folder", folders["bob"]), "erin is ready")
        client.submit(kv.put(b"second", b"2"))
        assert consent("erin")["consenting"] == ["alice", "bob"]
        assert not (hosts.folder / "alice" / committees.FOLDER).exists()

        consent("carol")
        hosts.await_epoch(2, "alice", "bob", "carol", "erin")
        assert [consent(name)["changed"] for name in ("alice", "erin")] == [True, True]
        hosts.kill("bob")  # so that each write needs erin

        client.submit(kv.put(b"third", b"3"))
        assert [read(client, key) for key in (b"first", b"second", b"third")] == [b"1", b"2", b"3"]
        wait_until(lambda: "erin" in client.connected, "the running client trusts erin's authority")
    assert [hosts.put_by_http(name, folders[name]) for name in ("alice", "erin")] == [200, 200]
    assert members_in(folders["alice"]) == members_in(folders["erin"]) == ["alice", "bob", "carol", "erin"]
    assert ask("committee", folders["alice"] / "committee.toml")["fingerprint"] == made["fingerprint"]
    assert ask("status", "--folder", folders["carol"])["has_quorum"], "carol's folder is behind"

    hosts.kill("alice", "carol", "erin")  # a restart ends the minute in which those who have left are still accepted
    hosts.start(*NAMES, "erin")
    assert hosts.put_by_http("alice", folders["alice"]) == 200
    with client_of(folders["dave"], tmp_path / "program of dave") as client:
        with pytest.raises(NodeUnavailable, match="not in the committee"):
            client.status("alice", timeout_s=5)
        assert client.status("dave", timeout_s=5)["facts"]["epoch"] == 1, "no member talks to dave's node"

    # A second change, which the newcomer proposes, and to which the one who leaves consents.
    file, keys = tmp_path / "third.toml", tmp_path / "frank" / "keys"
    run("keys", keys, "--name", "frank", "--host", "127.0.0.16=D6", "--port", hosts.port)
    public = [tmp_path / name / "keys" / "member.toml" for name in ("alice", "bob", "erin", "frank")]
    run("committee", file, *public, "--follows", folders["erin"])
    run("deploy", tmp_path / "frank" / "cluster", "--committee", file, "--keys", keys, *to)
    hosts.install(tmp_path / "frank" / "cluster", "frank")
    for name in ("bob", "carol", "erin"):
        consent(name)
    hosts.await_epoch(3, "alice", "carol", "frank")
    assert "carol has left" in run("consent", file, "--folder", folders["carol"])
    assert consent("alice")["changed"]
    hosts.kill("carol", "bob")
    assert hosts.put_by_http("frank", tmp_path / "frank" / "cluster") == 200


def test_an_operator_whose_node_has_missed_two_changes_catches_up_with_the_newest_file(hosts: Hosts, tmp_path: Path) -> None:
    make_committee(tmp_path, hosts.port, first_host=11)
    to = ("--to", "systemd", "--http-port", hosts.port + 1)
    for name in NAMES:
        deploy(tmp_path, name, *to)
        hosts.install(tmp_path / name / "cluster", name)
    hosts.kill("alice")

    # Each change replaces all members except alice, so nobody is left whom she or the first new file knows.
    present = ["bob", "carol", "dave"]
    for epoch, newcomers in ((2, ["erin", "frank", "gina"]), (3, ["hans", "ida", "joe"])):
        for number, name in enumerate(newcomers, 9 + 3 * epoch):
            run("keys", tmp_path / name / "keys", "--name", name, "--host", f"127.0.0.{number}=D{number}", "--port", hosts.port)
        file, public = tmp_path / f"{epoch}.toml", [tmp_path / name / "keys" / "member.toml" for name in ("alice", *newcomers)]
        run("committee", file, *public, "--follows", tmp_path / present[0] / "cluster")
        for name in newcomers:
            run("deploy", tmp_path / name / "cluster", "--committee", file, "--keys", tmp_path / name / "keys", *to)
            hosts.install(tmp_path / name / "cluster", name)
        for name in present:
            run("consent", file, "--folder", tmp_path / name / "cluster")
        hosts.await_epoch(epoch, *newcomers)
        assert ask("consent", file, "--folder", tmp_path / newcomers[0] / "cluster")["changed"]
        hosts.kill(*present)
        present = newcomers
    folder = tmp_path / "alice" / "cluster"

    assert "install it again" in run("consent", file, "--folder", folder)
    shutil.copytree(
        folder / "nodes" / "alice", hosts.folder / "alice", ignore=shutil.ignore_patterns("program", "data"), dirs_exist_ok=True
    )
    hosts.start("alice")
    hosts.kill("hans")  # so that each write needs alice

    assert members_in(folder) == ["alice", "hans", "ida", "joe"]
    assert hosts.put_by_http("alice", folder) == 200
