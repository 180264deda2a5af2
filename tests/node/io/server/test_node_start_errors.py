"""Tests the errors that keep a node's process from starting. Each has a clear message, and the exit code is 2."""

import contextlib
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from real_node import RealCluster, RealNode

from node.io.security import certificates
from sim.local.folder.ports import HOST

pytestmark = pytest.mark.process

BAD_STARTS: dict[str, list[str]] = {
    "config_missing": ["cannot be read: no such file"],
    "unknown_protocol": ["protocol: 'paxos'", "raft"],
    "unknown_key": ["no_such_key"],
    "port_in_use": ["cannot listen on 127.0.0.1:", "(listen): address already in use", "Choose another port"],
    "http_port_in_use": ["cannot listen on 127.0.0.1:", "(http): address already in use", "Choose another port"],
    "folder_in_use": ["is in use by another process", "stop that process or use another folder"],
    "foreign_folder": ["belongs to node 'n9' of cluster", "give this node its own data folder"],
    "wiped_folder": ["no journal segment", "its disk was wiped", "must come back as a new member"],
    "damaged_journal": ["journal-0000000000000001.seg: damaged from offset ", "cannot be repaired", "must not vote"],
    "wrong_authority": ["[tls]", "authority"],
    "anothers_certificate": ["[tls]", "speaks for node n9, not for n1"],
    "log_folder_missing": ["cannot open the log (no such file or directory)", "[log]"],
}
"""Error -> texts that its message must contain. `_prepare_error` causes the error."""


@pytest.fixture(scope="module")
def bad_starts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, RealNode]]:
    """Returns a node for each error. All are started at the same time, because each start takes almost a second."""
    folder = tmp_path_factory.mktemp("bad")
    with contextlib.ExitStack() as stack:
        started = {}
        for name in BAD_STARTS:
            made = stack.enter_context(contextlib.closing(RealCluster(folder / name, 1)))
            _prepare_error(name, made, stack)
            started[name] = made.start("n1")
        yield started


def _prepare_error(name: str, made: RealCluster, stack: contextlib.ExitStack) -> None:
    """Cause an error for the next start of node n1."""
    home = made.home("n1")
    data = home / "data"
    if name == "config_missing":
        (home / "config.toml").unlink()
    elif name == "unknown_protocol":
        made.write_config("n1", protocol="paxos")
    elif name == "unknown_key":
        made.write_config("n1", no_such_key=1)
    elif name == "port_in_use":
        stack.enter_context(socket.create_server((HOST, made.ports["n1"])))
    elif name == "http_port_in_use":
        stack.enter_context(socket.create_server((HOST, made.http["n1"])))
    elif name == "folder_in_use":
        first = made.start("n1")
        first.wait_for("serving")
    elif name == "foreign_folder":
        shutil.rmtree(data)
        other = RealCluster(made.folder / "other", 1)
        other.home("n1").joinpath("config.toml").unlink()
        other.names, other.ports = ["n9"], {"n9": 1}
        other.home("n9").mkdir()
        other.init("n9")
        shutil.move(other.home("n9") / "data", data)
    elif name == "wiped_folder":
        shutil.rmtree(data)
    elif name == "damaged_journal":
        _damage(made)
    elif name == "wrong_authority":
        certificates.create_authority(made.folder / "ca2", made.cluster)
        _issue(made, "n1", ca=made.folder / "ca2")
    elif name == "anothers_certificate":
        _issue(made, "n9")
    elif name == "log_folder_missing":
        made.write_config("n1", log={"file": "nowhere/log"})


def _issue(made: RealCluster, name: str, ca: Path | None = None) -> None:
    for file in ("cert.pem", "key.pem"):
        (made.home("n1") / file).unlink()
    certificates.issue_node(ca or made.ca, made.home("n1"), made.cluster, name)


def _damage(made: RealCluster) -> None:
    """Change a bit in a batch (journal records that were written together). Later batches state that it was synced, so the node
    cannot take it for an interrupted write."""
    from consensus.raft import records
    from node.io.disk.file_disk import FileDisk
    from node.storage.journal import Identity, Journal

    disk = FileDisk(made.home("n1") / "data")
    journal, _ = Journal.open(disk, Identity(made.cluster, "n1"), reserve=0)
    starts = []
    for term in range(1, 4):
        starts.append(journal.position & ((1 << 48) - 1))
        ops, mark = journal.append([records.hard_state(term, "n1")])
        disk.perform(ops)
        journal.note_synced(mark)
    disk.close()
    path = made.home("n1") / "data" / "journal-0000000000000001.seg"
    data = bytearray(path.read_bytes())
    data[starts[0] + 40] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize("name", BAD_STARTS)
def test_a_node_that_cannot_start_says_why_and_exits_with_2(name: str, bad_starts: dict[str, RealNode]) -> None:
    node = bad_starts[name]
    assert node.wait() == 2, node.words
    last = [line for line in node.words.splitlines() if not line.startswith("{")]
    assert last[0].startswith("ridethrough: ")
    for words in BAD_STARTS[name]:
        assert words in "\n".join(last)
    assert "Traceback" not in node.words
