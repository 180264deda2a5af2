"""Backups and audits of real nodes that compact their journals all the time."""

import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgpack
import pytest

from node import kv
from node.admin import blocking
from node.admin.backup import bft_backup, bft_download, download
from node.io.client import file as client_file
from node.io.server.machines import make_machine
from node.state.state import ReplicatedState
from sim.local import disaster, operate
from sim.script import LocalCluster

pytestmark = pytest.mark.slow

SETTINGS = {"storage": {"snapshot_bytes": 1 << 17, "reserve_bytes": 1 << 18}}
VALUE = b"v" * 4000
ROUNDS = 5
SNAPSHOTS = 10
"""The test goes on until a node has been seen with so many different snapshots."""


def count_in(state: ReplicatedState) -> int:
    return int(msgpack.unpackb(state.query(kv.get(b"count")))[0])


def fetch(folder: Path) -> ReplicatedState:
    """Return the state that comes over the network, as for a deployed cluster."""
    where = client_file.load(folder)
    if (description := disaster.load(folder).description) is not None:
        history, signed = blocking.run(bft_download.fetch, where, description.signers, lambda percent, problem: None)
        return bft_backup.rebuild(description, signed[1] if signed else [], history)
    state = ReplicatedState(make_machine("kv"))
    state.restore(blocking.run(download.fetch, where, 1000, lambda percent, problem: None).chunks)
    return state


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_backups_have_all_earlier_writes_and_need_no_temporary_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, protocol: str
) -> None:
    nodes = 4 if protocol == "bft" else 3
    with LocalCluster(tmp_path / "c", nodes=nodes, machine="kv", protocol=protocol, settings=SETTINGS) as cluster:
        client, stop, acknowledged = cluster.client(), threading.Event(), [0]

        def write() -> None:
            while not stop.wait(0.02):
                count = acknowledged[0] + 1
                client.submit_many([*(kv.put(b"%d" % key, VALUE) for key in range(20)), kv.put(b"count", b"%d" % count)])
                acknowledged[0] = count

        with ThreadPoolExecutor(1) as pool, monkeypatch.context() as patch:
            patch.setattr(tempfile, "tempdir", str(tmp_path / "absent"))
            load = pool.submit(write)
            try:
                cluster.wait_for(lambda status: acknowledged[0] > 0)
                rounds, snapshots = 0, set[Path]()
                while (rounds < ROUNDS or len(snapshots) < SNAPSHOTS) and not load.done():
                    rounds += 1
                    before, target = acknowledged[0], tmp_path / f"backup-{rounds}"
                    about = cluster.backup(target)
                    assert count_in(disaster.survey(target, trust=about.get("fingerprint")).state) >= before
                    before = acknowledged[0]
                    assert count_in(fetch(cluster.folder)) >= before
                    if rounds == 1:  # an audit reads the whole log, which grows
                        assert operate.verify(cluster.folder, live=True).passed
                    snapshots |= set((cluster.folder / "nodes/n1/data").glob("snapshot-*.snap"))
            finally:
                stop.set()
            load.result()
