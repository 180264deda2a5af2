"""Tests three real nodes on file systems of 60 MB that another program fills completely. Needs the permission to mount."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from real_node import RealCluster, wait_until

from node.io.client.client import Client, NoDiskSpace, OutcomeUnknown, open_client
from node.kv import get, put
from node.protocol import Consistency

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def small_file_systems(folders: list[Path]) -> Iterator[None]:
    """Move each folder with its contents to a tmpfs of 60 MB. Skips the test if mounting is not allowed."""
    mounted: list[Path] = []
    try:
        for folder in folders:
            aside = folder.with_name("aside")
            folder.rename(aside)
            folder.mkdir()
            command = ["mount", "-t", "tmpfs", "-o", "size=60m", "ridethrough-test", str(folder)]
            try:
                done = subprocess.run(command, capture_output=True, text=True, check=False)
            except FileNotFoundError:
                pytest.skip("there is no mount command")
            if done.returncode:
                pytest.skip(f"mounting is not possible here: {done.stderr.strip()}")
            mounted.append(folder)
            shutil.copytree(aside, folder, dirs_exist_ok=True)
        yield
    finally:
        for folder in mounted:
            subprocess.run(["umount", "--lazy", str(folder)], check=False)


def fill(folders: list[Path]) -> None:
    """Use up all free space of the file systems that contain these folders."""
    for folder in folders:
        with open(folder / "hog", "ab", buffering=0) as hog:
            size = 1 << 20
            while size:
                try:
                    hog.write(bytes(size))
                except OSError:
                    size //= 2


async def write_until_refused(client: Client, folders: list[Path]) -> int:
    """Submit writes, and fill the file systems again before each of them. Returns how many writes were acknowledged before one
    was refused because there is no disk space."""
    done = 0
    with trio.fail_after(60):
        while True:
            fill(folders)
            try:
                await client.submit(put(b"k%d" % (done % 50), os.urandom(30_000)), deadline_s=1.5)
                done += 1
            except NoDiskSpace:
                return done
            except OutcomeUnknown:
                pass


async def test_nodes_on_full_disks_answer_queries_vote_start_and_take_writes_once_there_is_space(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 3, storage={})
    folders = [made.home(name) / "data" for name in made.names]
    with small_file_systems(folders):
        try:
            nodes = {name: made.start(name) for name in made.names}
            async with open_client(made.members, made.tls, cluster=made.cluster) as client:
                await client.submit(put(b"first", b"1"), deadline_s=20)
                fill(folders)
                assert await write_until_refused(client, folders) > 10
                leader = client.leader or "n1"
                assert nodes[leader].stop()[0] == 0
                fill(folders)
                nodes[leader] = made.start(leader)  # it can start, because nodes with full disks still vote
                nodes[leader].wait_for("serving")
                await client.wait_connected(leader=True, timeout_s=20)
                for consistency in (Consistency.ANY, Consistency.LINEARIZABLE):
                    answer = await client.query(get(b"first"), consistency, patience_ms=9000)
                    assert answer.result
                for folder in folders:
                    (folder / "hog").unlink()
                await client.submit(put(b"last", b"2"), deadline_s=20)
            assert all(node.process.poll() is None for node in nodes.values())
            assert any(node.events("disk_full") for node in nodes.values())
            for node in nodes.values():
                # A node logs neither event if its reserved space was enough.
                wait_until(
                    lambda node=node: len(node.events("disk_space")) >= len(node.events("disk_full")),
                    "a disk_space for each disk_full",
                )
                assert node.stop()[0] == 0
                assert "Traceback" not in node.words
        finally:
            made.close()
