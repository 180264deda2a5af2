"""Tests of `scripts/cluster.py certificates`: list, renew, revoke. No node runs; the commands only read and write files."""

import json
import shutil
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from node.admin.errors import ClusterError
from node.io.security import certificates, renewal
from node.io.security.revocation import read_revoked
from sim.cli.cluster.command import main as cluster_command
from sim.local.folder import layout, renewing

pytestmark = pytest.mark.process

Run = Callable[..., str]


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The cluster that the fixture `folder` copies for each test."""
    folder = tmp_path_factory.mktemp("certificates") / "c"
    layout.create(folder, 3, 3, settings={"storage": {"reserve_bytes": 0}})
    return folder


@pytest.fixture
def folder(made: Path, tmp_path: Path) -> Path:
    """A cluster of n1, n2 and n3 with one client."""
    return Path(shutil.copytree(made, tmp_path / "c"))


@pytest.fixture
def run(folder: Path) -> Run:
    def call(*args: str) -> str:
        """Returns the output of `certificates ARGS`. Raises the exception of the command."""
        done = CliRunner(env={"RIDETHROUGH_CLUSTER": str(folder)}).invoke(cluster_command, ["certificates", *args])
        if done.exception is not None:
            raise done.exception
        return done.output

    return call


def listed(run: Run) -> dict[str, Any]:
    return {entry["name"]: entry for entry in json.loads(run("--json"))["certificates"]}


def test_all_certificates_of_a_cluster_are_listed_and_expire_on_different_days(run: Run) -> None:
    found = listed(run)
    assert list(found) == ["authority", "node/n1", "node/n2", "node/n3", "client/default"]
    ends = sorted(entry["days_left"] for entry in found.values())
    assert min(b - a for a, b in pairwise(ends)) >= 20
    assert "node/n1" in run()


def test_all_certificates_can_be_renewed_after_they_have_expired_with_that_of_the_authority(run: Run, folder: Path) -> None:
    cluster = layout.load(folder)
    past = datetime.now(UTC) - timedelta(days=100)
    for path in folder.rglob("*.pem"):
        path.unlink()
    certificates.create_authority(folder / "ca", cluster.cluster)
    for place in cluster.nodes:
        certificates.issue_node(folder / "ca", cluster.node_folder(place.id), cluster.cluster, place.id, days=5, not_before=past)
    certificates.issue_client(folder / "ca", cluster.client_folder(), cluster.cluster, "default", days=5, not_before=past)
    key = certificates.load_authority(folder / "ca", cluster.cluster).key
    old = certificates.sign_authority(cluster.cluster, key, past, past + timedelta(days=5))
    renewal.replace(folder / "ca" / "ca.pem", old.public_bytes(renewal.serialization.Encoding.PEM), 0o644)
    assert {entry["days_left"] for entry in listed(run).values()} == {-96}

    assert "copy ca.pem to them" in run("renew")
    assert min(entry["days_left"] for entry in listed(run).values()) > 700
    assert layout.warnings(cluster) == []
    assert json.loads(run("renew", "n1", "--json"))["authority"] is False


def test_one_name_is_renewed_and_the_others_stay(run: Run, folder: Path) -> None:
    before = {path: path.read_bytes() for path in folder.rglob("*.pem")}
    renewed = json.loads(run("renew", "default", "node/n2", "n2", "--json"))["renewed"]
    assert [entry["name"] for entry in renewed] == ["client/default", "node/n2"]
    changed = {str(path.relative_to(folder)) for path in before if path.read_bytes() != before[path]}
    assert changed == {"clients/default/cert.pem", "nodes/n2/cert.pem"}


def test_renewing_a_revoked_certificate_changes_its_key_and_makes_the_name_valid_again(run: Run, folder: Path) -> None:
    key = folder / "nodes" / "n1" / "key.pem"
    old = key.read_bytes()
    assert "node/n1 is revoked" in run("revoke", "n1")
    assert list(read_revoked(folder / "ca" / "revoked.txt")[0]) == ["node/n1"]
    assert [name for name, entry in listed(run).items() if entry["revoked"]] == ["node/n1"]
    run("renew")
    assert key.read_bytes() != old
    assert not any(entry["revoked"] for entry in listed(run).values())
    assert layout.warnings(layout.load(folder)) == []


def test_unknown_and_ambiguous_names_are_refused(run: Run, folder: Path) -> None:
    with pytest.raises(ClusterError, match=r"no node or client 'n9'; there are: node/n1, .*client/default"):
        run("renew", "n9")
    shutil.copytree(folder / "clients" / "default", folder / "clients" / "n1")
    with pytest.raises(ClusterError, match="ambiguous; write node/n1 or client/n1"):
        run("revoke", "n1")
    assert not (folder / "ca" / "revoked.txt").exists()


def test_options_before_the_subcommand_are_refused_and_not_ignored(run: Run, tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"write --folder and --json after `.* certificates renew "):
        run("--folder", str(tmp_path), "renew")


def test_the_certificate_that_expires_first_is_reported_with_what_to_do(folder: Path) -> None:
    cluster = layout.load(folder)
    assert renewing.first_end(folder) == "first certificate to expire: client/default, in 749 days"
    home = cluster.node_folder("n2")
    renewal.renew(folder / "ca", home / "cert.pem", home / "key.pem", days=12.5)
    assert renewing.first_end(folder).endswith("node/n2, in 12 days; run `certificates renew`")
