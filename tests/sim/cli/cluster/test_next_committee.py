"""The files with which a deployed BFT cluster changes its members, and what is refused before any node is asked."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import handovers
import pytest
from four_operators import deploy, make_committee, run

from consensus.bft.epochs.lineage import Lineage
from node.admin.deployment import files as deployment
from node.admin.deployment import operators, systemd
from node.admin.errors import ClusterError
from node.admin.members import committee_change
from node.admin.members.deployed_committee import DeployedSite
from node.io import documents
from node.io.client import file as client_file
from node.io.config import committees
from node.io.config import file as config_file
from node.io.config.config import Address, Member
from node.io.security import certificates, keys
from node.storage import first_state

NEXT = ("alice", "bob", "carol", "erin")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = make_committee(tmp_path_factory.mktemp("operators")).parent
    run("keys", folder / "erin" / "keys", "--name", "erin", "--host", "127.0.0.4=D4")  # on the host of dave
    run("keys", folder / "frank" / "keys", "--name", "frank", "--host", "127.0.0.6=D6")
    run("keys", folder / "new bob" / "keys", "--name", "bob", "--host", "127.0.0.2=D2")
    deploy(folder, "alice")
    shutil.rmtree(folder / "alice" / "cluster" / "nodes" / "alice" / "program")  # slow to copy
    return folder


@pytest.fixture
def folder(made: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Has the keys of all operators and the cluster of alice. No node runs, so her folder learns nothing."""
    monkeypatch.setattr(committee_change, "ANSWER_SECONDS", 0.0)
    monkeypatch.setattr(handovers, "key_of", lambda name: keys.load_key(made / name / "keys" / "signing.pem"))
    return Path(shutil.copytree(made, tmp_path / "all"))


def propose(folder: Path, *names: str, file: str = "next.toml", code: int = 0) -> str:
    public = [folder / name / "keys" / "member.toml" for name in names]
    return run("committee", folder / file, *public, "--follows", folder / "alice" / "cluster", code=code)


def consent(folder: Path, file: str = "next.toml", code: int = 2) -> str:
    return run("consent", folder / file, "--folder", folder / "alice" / "cluster", code=code)


def changed(folder: Path, file: str, signers: tuple[str, ...] | None = None) -> Lineage:
    """Return the lineage in which the founders have handed over to the committee in this file."""
    later = operators.read_committee(folder / file)
    lineage = later.lineage()
    lineage.extend(handovers.handover_of(later.cluster, lineage.newest, later.roster, signers))
    return lineage


def load(cluster: Path) -> deployment.Deployment:
    found = deployment.load(cluster)
    assert found is not None
    return found


def learn(folder: Path, lineage: Lineage) -> None:
    site = DeployedSite(load(folder / "alice" / "cluster"))
    site.lineage = lineage
    site.adopt()


def test_a_newcomer_gets_a_node_of_the_same_cluster_that_knows_the_present_committee(folder: Path) -> None:
    propose(folder, *NEXT)
    given = ("--committee", folder / "next.toml", "--keys", folder / "erin" / "keys")

    printed = json.loads(run("deploy", folder / "erin" / "cluster", *given, "--to", "systemd", "--json"))

    alice = load(folder / "alice" / "cluster")
    config, _ = config_file.load(folder / "erin" / "cluster" / "nodes" / "erin" / "config.toml")
    assert config.cluster == alice.cluster
    assert committees.lineage_of(config).rosters == alice.lineage.rosters
    assert (printed["committee"]["joining"], printed["committee"]["leaving"]) == (["erin"], ["dave"])
    assert "node/erin" in run("certificates", "renew", "--folder", folder / "erin" / "cluster", "--json")


@pytest.mark.parametrize(
    ("names", "words"),
    [
        (("alice", "bob", "carol", "dave"), "present members"),
        (("alice", "new bob", "carol", "erin"), "new name"),
        (("alice", "bob", "dave", "erin"), "same address"),
        (("alice", "bob", "bob", "erin"), "called bob"),
        (("alice", "bob", "carol"), "3"),
    ],
)
def test_a_next_committee_is_checked_like_a_first_one(folder: Path, names: tuple[str, ...], words: str) -> None:
    assert words in propose(folder, *names, code=2)
    assert not (folder / "next.toml").exists()


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda values: values["storage"].update(snapshot_bytes=1 << 20), "settings"),
        (lambda values: values["founders"][3].update(key="ab" * 32), "first members"),
        (lambda values: values["history"].update(handovers=["00"]), "history"),
        (lambda values: values.pop("history"), "history"),
        (lambda values: values["members"][3].update(authority=values["founders"][3]["authority"]), "authority"),
        (lambda values: values["members"][1].update(address="127.0.0.9:7101"), "address"),
    ],
)
def test_an_altered_file_gets_no_consent(folder: Path, change: Callable[[dict[str, Any]], object], words: str) -> None:
    propose(folder, *NEXT)
    values = documents.read_toml(folder / "next.toml")
    change(values)
    (folder / "next.toml").write_text(documents.dump(values), encoding="utf-8")

    assert words in consent(folder)


def test_after_a_change_the_folder_has_the_new_members_and_trusts_the_newcomer(folder: Path) -> None:
    cluster = folder / "alice" / "cluster"
    config = (cluster / "nodes" / "alice" / "config.toml").read_bytes()
    propose(folder, *NEXT)

    for _ in range(2):
        learn(folder, changed(folder, "next.toml"))

    client = client_file.load(cluster / "clients" / "default")
    assert tuple(member.id for member in load(cluster).members) == tuple(member.id for member in client.members) == NEXT
    assert len(certificates.load_certificates(client.tls.ca)) == 5
    for home in (cluster, cluster / "nodes" / "alice", cluster / "clients" / "default"):
        assert committees.load_newest(home / committees.FOLDER, client.cluster).names == NEXT
    assert (cluster / "nodes" / "alice" / "config.toml").read_bytes() == config, "install.py would restart the node"
    assert "has left" in propose(folder, "alice", "bob", "carol", "dave", file="back.toml", code=2)


def test_a_past_that_former_members_have_forged_has_another_fingerprint_and_gets_no_consent(folder: Path) -> None:
    propose(folder, *NEXT)
    propose(folder, "alice", "bob", "carol", "dave", "frank", file="other.toml")
    first = operators.read_committee(folder / "committee.toml")
    members = [operators.read_member(folder / name / "keys" / "member.toml") for name in (*NEXT, "frank")]
    true, forged = changed(folder, "next.toml"), changed(folder, "other.toml")
    by_others = changed(folder, "next.toml", ("bob", "carol", "dave"))
    learn(folder, true)

    files = [operators.succeed(first, lineage, members, 1, 1) for lineage in (true, by_others, forged)]
    operators.write_committee(folder / "forged.toml", files[2])

    assert files[0].fingerprint == files[1].fingerprint != files[2].fingerprint
    assert "forged" in consent(folder, "forged.toml").replace("forged.toml", "")
    assert "came first" in consent(folder, "other.toml", code=1)


def test_the_commands_of_one_operator_and_kubernetes_are_refused(folder: Path) -> None:
    propose(folder, *NEXT)
    at = ("--folder", folder / "alice" / "cluster")
    pods = ("--to", "kubernetes", "--image", "registry.example.org/ridethrough:1")
    given = ("--committee", folder / "next.toml", "--keys", folder / "erin" / "keys")

    assert "consent" in run("remove", "dave", *at, code=2)
    assert "consent" in run("replace", "dave", "--new-key", "--host", "127.0.0.9=E", *at, code=2)
    assert "--follows" in consent(folder, "committee.toml")
    assert "Kubernetes" in run("deploy", folder / "erin" / "cluster", *given, *pods, code=2)
    deploy(folder, "bob", *pods)
    assert "Kubernetes" in run("consent", folder / "next.toml", "--folder", folder / "bob" / "cluster", code=2)


def test_a_new_node_of_a_recovered_cluster_gets_the_first_state_or_no_folder(tmp_path: Path) -> None:
    state = first_state.encode([b"state"])
    hosts = deployment.read_hosts([f"127.0.0.{number}=D{number}" for number in range(1, 5)], 7101)
    settings = {"first_state": {"root": first_state.root_of(state)}}
    options: dict[str, Any] = {"machine": "kv", "http_port": 8101, "protocol": "bft", "stop": 1, "lie": 1}
    deployment.create(tmp_path / "c", hosts, NoProgram(), settings=settings, **options)
    cluster, new = load(tmp_path / "c"), Member("n5", "D5", Address("127.0.0.5", 7101))

    with pytest.raises(ClusterError, match=first_state.FILE):
        deployment.add_candidate(cluster, new, NoProgram())
    assert not cluster.node_folder("n5").exists()

    (cluster.node_folder("n1") / first_state.FILE).write_bytes(state)
    deployment.add_candidate(cluster, new, NoProgram())
    assert (cluster.node_folder("n5") / first_state.FILE).read_bytes() == state


class NoProgram(systemd.Systemd):
    """Saves the time of copying the program."""

    def add_node_files(self, deployment: deployment.Deployment, member: Member) -> None:
        pass
