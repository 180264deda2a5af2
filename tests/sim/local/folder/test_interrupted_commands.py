"""A command that is killed at any step leaves files that work, and repeating it completes it."""

import contextlib
import json
import os
import shutil
import threading
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from kills import killed_at_each_step

from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, systemd
from node.admin.errors import ClusterError
from node.admin.members import changes
from node.admin.members.deployed import _no_members
from node.io.client import file as client_file
from node.io.config import file as config_file
from node.io.security import certificates, keys, renewal
from node.io.security.revocation import read_revoked
from sim.local import operate
from sim.local.folder import layout, renewing

pytestmark = pytest.mark.process
SMALL = {"storage": {"reserve_bytes": 0}}
HOST = "127.0.0.3=C"


@pytest.fixture(autouse=True)
def no_program(monkeypatch: pytest.MonkeyPatch) -> None:
    """The copy of the program would be hundreds of steps of the same kind."""
    monkeypatch.setattr(systemd, "copy_program", Path.mkdir)
    monkeypatch.setattr(kubernetes, "copy_program", Path.mkdir)


def init(folder: Path, nodes: int = 1) -> None:
    layout.create(folder, nodes, nodes, "kv", settings=SMALL)


def deploy(folder: Path) -> None:
    deployment.create(folder, deployment.read_hosts(["127.0.0.2=B"], 7101), systemd.Systemd(), machine="kv", http_port=8101)


def deployed(folder: Path) -> deployment.Deployment:
    found = deployment.load(folder)
    assert found is not None
    return found


@pytest.fixture
def local(tmp_path: Path) -> Path:
    init(tmp_path / "start", 2)
    return tmp_path / "start"


@pytest.fixture
def remote(tmp_path: Path) -> Path:
    deploy(tmp_path / "start")
    return tmp_path / "start"


def names_in(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*"))


def load_all(folder: Path) -> None:
    """Raise if a node or client would refuse its files."""
    for path in folder.glob("nodes/[!.]*/config.toml"):
        config_file.load(path)
    for path in folder.rglob("client.toml"):
        client_file.load(path)


@pytest.mark.slow
@pytest.mark.parametrize("create", [init, deploy])
def test_a_new_cluster_is_absent_or_complete(create: Callable[[Path], None], tmp_path: Path) -> None:
    create(tmp_path / "whole" / "c")
    for folder in killed_at_each_step(lambda folder: create(folder / "c"), tmp_path):
        if not (folder / "c").exists():
            create(folder / "c")
        assert names_in(folder) == names_in(tmp_path / "whole")
        load_all(folder / "c")


@pytest.mark.parametrize("create", [init, deploy])
def test_a_cluster_can_be_made_in_the_current_folder(create: Callable[[Path], None], tmp_path: Path) -> None:
    with contextlib.chdir(tmp_path):
        create(Path())
        assert renewing.certificates_of(Path())
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and b".unfinished" in path.read_bytes()]


CHANGES: dict[str, Callable[[Path], object]] = {
    "move": layout.move_ports,
    "add": lambda folder: layout.add_node(layout.load(folder), "A"),
    "drop": lambda folder: layout.drop_node(layout.load(folder), "n2"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_up_starts_nodes_whose_files_match_cluster_toml(
    change: str, local: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operate.control, "start", lambda *_, **__: 0)
    before = layout.load(local).nodes
    changed = set()
    for folder in killed_at_each_step(CHANGES[change], tmp_path, local):
        load_all(folder)
        operate.up(folder, wait=0)
        cluster = layout.load(folder)
        changed.add(cluster.nodes != before)
        assert client_file.load(folder / "client.toml").members == cluster.members()
        for place in cluster.nodes:
            assert layout.edited_keys(cluster, place) == []
            assert os.listdir(cluster.data_folders()[place.id])
    assert changed == {False, True}


def test_a_node_that_is_added_to_a_deployment_has_all_its_files_or_none(
    remote: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def add(folder: Path) -> str:
        former = _no_members(deployed(folder), HOST, None)
        return deployment.add_node(deployed(folder), HOST, systemd.Systemd(), None, former).id

    monkeypatch.setattr(changes, "show", lambda _: {"leader": "n1", "members": ["n1"]})
    for folder in killed_at_each_step(add, tmp_path, remote):
        load_all(folder)
        name = add(folder)
        assert [member.id for member in deployed(folder).members] == ["n1", name]
        for home in (folder / "nodes").iterdir():
            assert names_in(home) == names_in(folder / "nodes" / "n1")

    monkeypatch.setattr(changes, "show", lambda _: {"leader": "n1", "members": ["n1", "n2"]})
    add(remote)
    with pytest.raises(ClusterError, match="has a node already"):
        add(remote)


def test_the_name_of_a_removed_node_is_not_used_again_although_its_folder_is_gone(remote: Path) -> None:
    deployment.add_node(deployed(remote), HOST, systemd.Systemd())
    renewing.revoke(remote, "n2")
    deployment.drop_node(deployed(remote), "n2", systemd.Systemd())
    shutil.rmtree(remote / "nodes" / "n2")
    assert deployment.add_node(deployed(remote), HOST, systemd.Systemd()).id == "n3"


# Keys and certificates


def is_revoked(certificate: Path, revocations: Path) -> bool:
    info = certificates.inspect(certificate)
    return info.not_before.timestamp() <= read_revoked(revocations)[0].get(f"{info.kind}/{info.name}", 0)


def test_a_revoked_key_stays_revoked_whatever_is_killed_later(remote: Path, tmp_path: Path) -> None:
    def go_on(folder: Path) -> None:
        renewing.renew(folder, ["n1"])
        renewing.revoke(folder, "default")

    renewing.revoke(remote, "n1")
    stolen = remote / "nodes" / "n1" / "cert.pem"
    for folder in killed_at_each_step(go_on, tmp_path, remote):
        home = folder / "nodes" / "n1"
        load_all(folder)
        assert is_revoked(stolen, folder / "ca" / "revoked.txt")
        assert is_revoked(stolen, home / "revoked.txt")
        go_on(folder)
        load_all(folder)
        assert (home / "key.pem").read_bytes() != stolen.with_name("key.pem").read_bytes()
        assert not is_revoked(home / "cert.pem", home / "revoked.txt")
        assert is_revoked(folder / "clients" / "default" / "cert.pem", home / "revoked.txt")


def test_the_secret_for_kubernetes_has_the_key_of_a_renewal_that_was_killed(tmp_path: Path) -> None:
    start = tmp_path / "start"
    deployment.create(start, kubernetes.members(1, 7101), kubernetes.Kubernetes("image:1"), machine="kv", http_port=8101)
    pod = deployed(start).members[0].id
    renewing.revoke(start, pod)
    for folder in killed_at_each_step(lambda folder: renewing.renew(folder, [pod]), tmp_path, start):
        renewing.revoke(folder, "default")
        secret = json.loads((folder / kubernetes.SECRETS).read_text())["stringData"]
        (folder / "key").write_text(secret[f"{pod}.key.pem"])
        (folder / "cert").write_text(secret[f"{pod}.cert.pem"])
        assert certificates.load_key(folder / "key").public_key() == certificates.load_certificate(folder / "cert").public_key()


@pytest.mark.parametrize("first", [lambda folder: renewing.revoke(folder, "n2"), renewing.renew], ids=["revoke", "renew"])
def test_a_revocation_waits_for_a_command_that_has_read_the_list(
    first: Callable[[Path], object], local: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    second = threading.Thread(target=renewing.revoke, args=(local, "n1"))
    overtook = []

    def read_and_pause(path: Path) -> Any:
        found = read_revoked(path)
        if second.ident is None:
            second.start()
            second.join(0.3)  # on a busy machine this can only miss a fault
            overtook.append(not second.is_alive())
        return found

    monkeypatch.setattr("node.admin.renewing.read_revoked", read_and_pause)
    first(local)
    second.join()
    assert overtook == [False]
    assert is_revoked(local / "nodes" / "n1" / "cert.pem", local / "ca" / "revoked.txt")


def test_revoke_covers_a_former_certificate_that_was_issued_while_the_clock_was_ahead(
    local: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ahead = certificates.clock() + timedelta(days=3)
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "clock", lambda: ahead)
        renewing.renew(local, ["default"])
    former = local / "clients" / "default" / "cert.pem"
    for folder in killed_at_each_step(lambda folder: renewing.renew(folder, ["default"]), tmp_path, local):
        renewing.renew(folder)
        renewing.revoke(folder, "default")
        renewing.renew(folder)
        assert is_revoked(former, folder / "ca" / "revoked.txt")
        assert not is_revoked(folder / "clients" / "default" / "cert.pem", folder / "ca" / "revoked.txt")
        assert list(renewal.issued_ahead(folder / "ca")) == ["client/default"]


def test_a_new_client_and_a_new_signing_key_are_complete_or_can_be_made_again(local: Path, tmp_path: Path) -> None:
    cluster = layout.load(local)

    def issue(folder: Path) -> None:
        if not (folder / "cert.pem").exists():
            certificates.issue_client(cluster.authority, folder, cluster.cluster, "alice")
        if not (folder / "signing.pem").exists():
            keys.SigningKey().save(folder / "signing.pem")

    for folder in killed_at_each_step(issue, tmp_path):
        issue(folder)
        assert names_in(folder) == ["cert.pem", "key.pem", "signing.pem"]
        public = certificates.load_certificate(folder / "cert.pem").public_key()
        assert certificates.load_key(folder / "key.pem").public_key() == public
        keys.load_key(folder / "signing.pem")
