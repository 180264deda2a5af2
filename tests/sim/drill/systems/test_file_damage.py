"""Tests damage to the files of another program, and what a drill demands after it."""

import os
from random import Random

import pytest

from sim.drill.run import run_drill
from sim.drill.systems.file_damage import damage_file
from sim.scenario.targets import NoTarget
from sim.systems.system import System

DATA = b"abcdefgh"


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("truncate", [False, True])
def test_only_written_bytes_of_the_programs_own_files_are_damaged(tmp_path, truncate, seed):
    data, foreign = tmp_path / "data", tmp_path / "foreign"
    (data / "sub").mkdir(parents=True)
    foreign.mkdir()
    (foreign / "file").write_bytes(DATA * 1000)
    (data / "link").symlink_to(foreign / "file")
    (data / "folder").symlink_to(foreign)
    os.mkfifo(data / "pipe")
    (data / "reserved").write_bytes(bytes(5000))
    (data / "sub/log").write_bytes(DATA + bytes(3 << 20))
    assert "sub/log at byte" in damage_file(data, "", truncate, Random(seed))
    left = (data / "sub/log").read_bytes()
    if truncate:
        assert len(left) < len(DATA)
    else:
        assert (int.from_bytes(left[:8]) ^ int.from_bytes(DATA)).bit_count() == 1


def test_a_pattern_chooses_the_file_or_the_error_lists_them(tmp_path):
    (tmp_path / "big").write_bytes(DATA * 1000)
    (tmp_path / "small.wal").write_bytes(DATA)
    assert "small.wal" in damage_file(tmp_path, "*.wal", False, Random(1))
    with pytest.raises(NoTarget, match=r"its files are big, small\.wal"):
        damage_file(tmp_path, "*.db", False, Random(1))


class Checksummed(System):
    """The client keeps the values. A node refuses to start if its file is damaged."""

    nodes = 3

    def __init__(self):
        self.values = {}

    def install(self, node, cluster):
        return [["sh", "-c", f"echo intact > {node.data}/file"]]

    def command(self, node, cluster):
        return ["sh", "-c", f"echo intact | cmp - {node.data}/file && exec sleep 600"]

    def connect(self, node):
        return node

    def close(self, connection):
        pass

    def write(self, connection, key, value):
        self.values[key] = value

    def read(self, connection, key):
        return self.values.get(key)


class Trusting(Checksummed):
    """A damaged node serves, and returns garbage for one key."""

    recovery_s = 4

    def command(self, node, cluster):
        return ["sleep", 600]

    def read(self, connection, key):
        is_damaged = (connection.data / "file").read_bytes() != b"intact\n"
        return "garbage" if is_damaged and key == "key-n1-1" else self.values.get(key)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("system", "node", "failed"),
    [
        (Checksummed, "n2", []),
        (Trusting, "n2", ["replicas_complete"]),
        (Checksummed, "all", []),
        (Trusting, "all", ["reads_were_written"]),
    ],
)
def test_a_damaged_node_may_stop_but_must_not_serve_wrong_data(tmp_path, system, node, failed):
    text = f'[workload]\nmachine = "kv"\n[[faults]]\nat_s = 1\nfor_s = 0.2\nkind = "damage"\nnode = "{node}"\n'
    (tmp_path / "s.toml").write_text(text)
    result = run_drill(tmp_path / "s.toml", system=system, kill_only=True, out=tmp_path / "run")
    assert [check.name for check in result.failed if check.name != "all_recovered"] == failed
    assert result.passed is not bool(failed), result.summary
    assert ("no majority was intact" in result.summary) is (node == "all")
    assert result.verdict["faults"][0]["damaged"]
