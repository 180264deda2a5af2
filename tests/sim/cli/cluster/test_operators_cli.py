"""Tests of the files that `keys`, `committee` and `deploy` make for a BFT cluster, and of their errors."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from four_operators import NAMES, deploy, make_committee, public_files, run

from node.admin.deployment import files as deployment
from node.io import documents
from node.io.client import file as client_file
from node.io.config import file as config_file
from node.io.security import certificates

KUBERNETES = ("--to", "kubernetes", "--image", "registry.example.org/ridethrough:1")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_committee(tmp_path_factory.mktemp("operators")).parent


@pytest.fixture
def folder(made: Path, tmp_path: Path) -> Path:
    """Has the keys of four operators, and their committee."""
    return Path(shutil.copytree(made, tmp_path / "all"))


def edit(path: Path, change: Callable[[dict[str, Any]], object]) -> None:
    values = documents.read_toml(path)
    change(values)
    path.write_text(documents.dump(values), encoding="utf-8")


def fingerprint(path: Path) -> str:
    return str(json.loads(run("committee", path, "--json"))["fingerprint"])


def private_keys(folder: Path) -> set[str]:
    return {text for path in folder.rglob("*.pem") if "PRIVATE KEY" in (text := path.read_text(encoding="utf-8"))}


def test_each_operator_gets_only_their_own_node_of_the_same_cluster(folder: Path) -> None:
    printed = [json.loads(deploy(folder, name, "--to", "systemd", "--json")) for name in ("alice", "bob")]
    assert {one["fingerprint"] for one in printed} == {fingerprint(folder / "committee.toml")}
    assert printed[0]["fingerprint"].startswith(printed[1]["cluster"])
    assert not private_keys(folder / "alice") & private_keys(folder / "bob")

    cluster = folder / "bob" / "cluster"
    assert [path.name for path in (cluster / "nodes").iterdir()] == ["bob"]
    assert not list((cluster / "nodes").rglob("ca-key.pem")), "the host cannot issue certificates"
    config, warnings = config_file.load(cluster / "nodes" / "bob" / "config.toml")
    assert (config.bft_committee().members, config.operator, warnings) == (NAMES, "bob.operator", [])
    assert config.http_tls is not None
    assert [len(certificates.load_certificates(files.ca)) for files in (config.tls, config.http_tls)] == [4, 1]
    client = client_file.load(cluster / "clients" / "default")
    assert (client.lie, client.hash, len(client.members)) == (1, config.storage.hash, 4)

    assert json.loads(run("certificates", "revoke", "bob.default", "--folder", cluster, "--json"))["name"] == "client/bob.default"
    renewed = json.loads(run("certificates", "renew", "--folder", cluster, "--json"))["renewed"]
    assert [one["name"] for one in renewed] == ["node/bob", "client/bob.default", "client/bob.monitoring", "client/bob.operator"]
    config_file.load(cluster / "nodes" / "bob" / "config.toml")
    assert "consent" in run("add", "--host", "127.0.0.9=E", "--folder", cluster, code=2)


def test_the_fingerprint_covers_every_value_but_not_the_form(folder: Path) -> None:
    path = folder / "committee.toml"
    seen = [fingerprint(path)]
    edit(path, lambda values: values["members"].reverse())
    path.write_bytes(b"# a comment\r\n" + path.read_bytes().replace(b"\n", b"\r\n"))
    assert fingerprint(path) == seen[0]
    changes: list[Callable[[dict[str, Any]], object]] = [
        lambda values: values.update(lie=0),
        lambda values: values.update(machine="ranking"),
        lambda values: values.update(timing={"round_ms": 500}),
        lambda values: values["members"][0].update(domain="other"),
        lambda values: values["members"][0].update(address="127.0.0.9:7101"),
        lambda values: values["members"][0].update(key="ab" * 32),
    ]
    for change in changes:
        edit(path, change)
        seen.append(fingerprint(path))
    run("committee", folder / "again.toml", *public_files(folder), "--machine", "kv")
    assert len({*seen, fingerprint(folder / "again.toml")}) == len(changes) + 2


@pytest.mark.parametrize(
    ("key", "message"),
    [
        ("id", "two members are called alice"),
        ("key", "alice and dave have the same signing key"),
        ("address", "alice and dave have the same address"),
        ("authority", "the `authority` of dave is not an authority that is limited to the member dave"),
        ("domain", "domain D1 has too many members (alice, dave): without it, 2 of 4 are left, and a write needs 3"),
    ],
)
def test_a_member_that_shares_something_with_another_is_refused(folder: Path, key: str, message: str) -> None:
    first, *_, last = public_files(folder)
    shared = {key: documents.read_toml(first)[key]}
    edit(last, lambda values: values.update(shared))
    assert message in run("committee", folder / "new.toml", *public_files(folder), code=2)
    assert not (folder / "new.toml").exists()
    edit(folder / "committee.toml", lambda values: values["members"][-1].update(shared))
    assert message in deploy(folder, "bob", code=2), "the author of the committee's file is not trusted"


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("dave/keys/signing.pem", "contains a private key"),
        ("dave/keys/ca-key.pem", "contains a private key"),
        ("dave/keys", "A folder of keys is secret"),
        ("dave/keys/ca.pem", "give a member.toml"),
        ("committee.toml", "describes a whole cluster"),
        ("nothing.toml", "give a member.toml"),
    ],
)
def test_a_wrong_file_is_refused_without_showing_a_secret(folder: Path, given: str, message: str) -> None:
    error = run("committee", folder / "new.toml", *public_files(folder)[:3], folder / given, code=2)
    assert message in error
    assert not any(key.splitlines()[1] in error for key in private_keys(folder))


def test_too_few_members_and_wrong_names_are_refused(folder: Path) -> None:
    assert "would tolerate no fault" in run("committee", folder / "new.toml", *public_files(folder)[:3], code=2)
    assert "is not overwritten" in run("committee", folder / "committee.toml", *public_files(folder), code=2)
    assert "is for a new committee" in run("committee", folder / "committee.toml", "--lie", 0, code=2)
    for name in ("Alice", "alice.b"):
        assert "a member's name must be" in run("keys", folder / "new", "--name", name, "--host", "127.0.0.1=A", code=2)
    assert "not an empty folder" in run("keys", folder / "bob" / "keys", "--name", "bob", "--host", "127.0.0.1=A", code=2)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda values: values["members"][0].update(key="ab" * 32), "has a member alice, but not with your key"),
        (lambda values: values["members"][0].update(address="127.0.0.9:1"), "but not with your address"),
        (lambda values: values.update(machine="os:abort"), "machine: 'os:abort' is not known"),
        (lambda values: values.update(log={"file": "config.toml"}), "log.file: a committee may not set a path"),
        (lambda values: values.update(timing={"round_ms": 0}), "timing.round_ms"),
    ],
)
def test_a_committee_that_was_tampered_with_is_not_deployed(folder: Path, change: Callable[[Any], object], message: str) -> None:
    edit(folder / "committee.toml", change)
    assert message in deploy(folder, "alice", code=2)
    assert [path.name for path in (folder / "alice").iterdir()] == ["keys"]


def test_keys_that_the_committee_lacks_are_refused(folder: Path) -> None:
    run("keys", folder / "erin" / "keys", "--name", "erin", "--host", "127.0.0.5=E")
    assert "does not have your member erin; it has alice, bob, carol, dave" in deploy(folder, "erin", code=2)
    run("keys", folder / "other" / "keys", "--name", "alice", "--host", "127.0.0.1=D1")
    assert "but not with your key and authority" in deploy(folder, "other", code=2)
    shutil.copy(folder / "alice" / "keys" / "member.toml", folder / "other" / "keys")
    assert "the keys are not those of its member.toml" in deploy(folder, "other", code=2)
    assert "not a folder of keys" in deploy(folder, "nobody", code=2)
    assert "--machine: " in deploy(folder, "alice", "--to", "systemd", "--machine", "kv", code=2)
    assert "give both" in run("deploy", folder / "new", "--to", "systemd", "--keys", folder / "alice" / "keys", code=2)


def test_the_same_keys_do_not_make_a_second_empty_journal_for_a_cluster(folder: Path) -> None:
    deploy(folder, "alice")
    shutil.rmtree(folder / "alice" / "cluster")
    assert "was made before" in deploy(folder, "alice", code=2)


def pod_files(cluster: Path, pod: str, target: Path) -> Path:
    """Write the files that the manifests give to a pod, and return its configuration."""
    secret = json.loads((cluster / "secrets.json").read_text(encoding="utf-8"))["stringData"]
    volumes = manifests(cluster)["StatefulSet", "ridethrough"]["template"]["spec"]["volumes"]
    for item in next(volume for volume in volumes if "secret" in volume)["secret"]["items"]:
        (target / item["path"]).parent.mkdir(parents=True, exist_ok=True)
        (target / item["path"]).write_text(secret[item["key"]], encoding="utf-8")
    return target / pod / "config.toml"


def manifests(cluster: Path) -> dict[tuple[str, str], Any]:
    found = yaml.safe_load_all((cluster / "ridethrough.yaml").read_text(encoding="utf-8"))
    return {(one["kind"], one["metadata"]["name"]): one["spec"] for one in found}


def test_an_operator_in_kubernetes_runs_one_pod_that_the_others_can_reach(folder: Path) -> None:
    deploy(folder, "carol", *KUBERNETES)
    cluster = folder / "carol" / "cluster"
    run("certificates", "renew", "--folder", cluster, "--namespace", "ranking")
    found = manifests(cluster)
    assert found["StatefulSet", "ridethrough"]["replicas"] == 1
    assert found["Service", "ridethrough-member"]["ports"][0]["port"] == 7101
    assert ("PodDisruptionBudget", "ridethrough") not in found, "it would block all maintenance"
    assert list(json.loads((cluster / "first-start.json").read_text(encoding="utf-8"))["binaryData"]) == ["ridethrough-0"]
    config, _ = config_file.load(pod_files(cluster, "ridethrough-0", folder / "pod"))
    assert config.node == "carol"
    assert {"127.0.0.3", "ridethrough-0.ridethrough.ranking.svc"} <= set(certificates.inspect(config.tls.certificate).hosts)


@pytest.mark.process
def test_a_pod_whose_volume_is_lost_declares_it(folder: Path) -> None:
    """Runs the script of the init container, with folders in place of the volumes."""
    deploy(folder, "carol", *KUBERNETES)
    config = pod_files(folder / "carol" / "cluster", "ridethrough-0", folder / "pod")
    first, home, volume = (folder / name for name in ("first-start", "node", "volume"))
    for path in (first, home, volume):
        path.mkdir()
    edit(config, lambda values: values.update(data=str(volume / "data")))
    [script] = manifests(folder / "carol" / "cluster")["StatefulSet", "ridethrough"]["template"]["spec"]["initContainers"][0][
        "args"
    ]
    for name, path in (("/own", config.parent), ("/first-start", first), ("/node", home), ("/var/lib/ridethrough", volume)):
        script = re.sub(rf"(?<![\w-]){name}(?=/)", str(path), script)
    script = script.replace("sync\n", "").replace("python -m", f"{sys.executable} -m")

    def start() -> list[str]:
        subprocess.run(["sh", "-ec", script], env={**os.environ, "POD_NAME": "ridethrough-0"}, check=True, capture_output=True)
        return [path.name for path in (volume / "data").iterdir()]

    (first / "ridethrough-0").write_bytes(b"a journal")
    assert start() == ["journal-0000000000000001.seg"]
    (first / "ridethrough-0").unlink()
    assert start() == ["journal-0000000000000001.seg"]
    shutil.rmtree(volume / "data")
    assert start() == ["lost-1"]


@pytest.mark.parametrize(("nodes", "quorum", "zones"), [(4, 3, 4), (9, 6, 3)])
def test_one_operator_gets_bft_pods_of_which_any_zone_may_fail(tmp_path: Path, nodes: int, quorum: int, zones: int) -> None:
    run("deploy", tmp_path / "pods", *KUBERNETES, "--protocol", "bft", "--nodes", nodes)
    found = manifests(tmp_path / "pods")
    assert found["PodDisruptionBudget", "ridethrough"]["minAvailable"] == quorum
    assert found["StatefulSet", "ridethrough"]["template"]["spec"]["topologySpreadConstraints"][0]["minDomains"] == zones
    config, _ = config_file.load(pod_files(tmp_path / "pods", "ridethrough-3", tmp_path / "pod"))
    assert config.bft_committee().quorum == quorum


def test_one_operator_gets_a_bft_cluster_for_hosts(tmp_path: Path) -> None:
    hosts = [word for number in (1, 2, 3) for word in ("--host", f"127.0.0.{number}=D{number}")]
    options = ("deploy", tmp_path / "hosts", "--to", "systemd", "--protocol", "bft", *hosts, "--host")
    assert "domain D1 has too many members (n1, n4)" in run(*options, "127.0.0.4=D1", code=2)
    run(*options, "127.0.0.4=D4")
    found = deployment.load(tmp_path / "hosts")
    assert found is not None
    assert (found.protocol, found.quorum, len({member.key for member in found.own_members})) == ("bft", 3, 4)
    assert "max_state_bytes" not in found.settings.get("limits", {}), "the larger limit is for Raft"
