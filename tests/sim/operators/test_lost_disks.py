"""Two of four operators lose their disks, and all follow "When too many members have lost their disks" in
docs/how-to/back-up-and-recover.md. The nodes are real, on loopback addresses."""

import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import msgpack
import pytest
from documented_commands import ROOT
from four_operators import NAMES
from real_node import RealNode, wait_until
from script_inside import run_inside

from node import Consistency, kv
from node.io import documents
from node.io.client import SyncClient
from node.io.client import file as client_file
from sim.local.folder.layout import find_ports

pytestmark = pytest.mark.slow

PAGE = ROOT / "docs" / "how-to" / "back-up-and-recover.md"
KEYS = [b"key%d" % number for number in range(40)]


def documented(command: str) -> list[str]:
    """Return the words of a command in the section, from its name on."""
    section = PAGE.read_text(encoding="utf-8").partition("## When too many members have lost their disks")[2]
    found = re.search(rf"^ridethrough cluster ({command} .*)", section.replace("\\\n", ""), re.MULTILINE)
    assert found is not None
    return shlex.split(found[1])


class Operators:
    """Each operator has a folder, in which their commands run. The folder `host` in it is the node's."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port = find_ports(2)
        self.nodes: dict[str, RealNode] = {}
        for name in NAMES:
            (folder / name).mkdir()
            (folder / name / "scripts").symlink_to(ROOT / "scripts")  # for `run_inside`

    def run(self, name: str, *words: object, code: int = 0) -> str:
        """Run `ridethrough cluster`, and return all its output as one line."""
        done = run_inside("cluster.py", *map(str, words), folder=self.folder / name, together=True)
        assert done.returncode == code, done.stdout
        return " ".join(done.stdout.split())

    def send(self, source: Path, name: str) -> None:
        """Give all operators a copy of a file or folder."""
        for operator in NAMES:
            if source != (target := self.folder / operator / name):
                (shutil.copytree if source.is_dir() else shutil.copy)(source, target)

    def host(self, name: str) -> Path:
        return self.folder / name / "host"

    def install(self, name: str, cluster: str) -> None:
        shutil.rmtree(self.host(name), ignore_errors=True)
        shutil.copytree(self.folder / name / cluster / "nodes" / name, self.host(name))
        # On a host of its own, a node listens on all addresses.
        config = self.host(name) / "config.toml"
        own = f"127.0.0.{NAMES.index(name) + 1}:"
        config.write_text(re.sub(r"0\.0\.0\.0:|\[::\]:", own, config.read_text(encoding="utf-8")), encoding="utf-8")

    def start(self, *names: str) -> None:
        self.nodes |= {name: RealNode(self.host(name), None) for name in names}
        for name in names:
            wait_until(partial(self._listens, name), f"{name} listens")

    def _listens(self, name: str) -> bool:
        assert self.nodes[name].process.poll() is None, self.nodes[name].words
        with socket.socket() as probe:
            return probe.connect_ex((f"127.0.0.{NAMES.index(name) + 1}", self.port)) == 0

    def kill(self, *names: str) -> None:
        for name in names:
            node = self.nodes.pop(name)
            node.process.kill()
            node.wait()

    def client(self, name: str, cluster: str) -> SyncClient:
        where = client_file.load(self.folder / name / cluster / "clients" / "default")
        return SyncClient(where.members, where.tls, cluster=where.cluster, signing=where.signing)


@pytest.fixture
def operators(tmp_path: Path) -> Iterator[Operators]:
    made = Operators(tmp_path)
    for number, name in enumerate(NAMES, 1):
        made.run(name, "keys", "keys", "--name", name, "--host", f"127.0.0.{number}=D{number}", "--port", made.port)
        public = tmp_path / name / "keys" / "member.toml"
        for other in NAMES:
            shutil.copy(public, tmp_path / other / f"{name}.toml")
    made.run("alice", "committee", "committee.toml", *(f"{name}.toml" for name in NAMES), "--machine", "kv")
    file = tmp_path / "alice" / "committee.toml"
    values = documents.read_toml(file)
    values["storage"]["snapshot_bytes"] = 1 << 17
    file.write_text(documents.dump(values), encoding="utf-8")
    made.send(file, "committee.toml")
    for name in NAMES:
        given = ("--committee", "committee.toml", "--keys", "keys", "--http-port", made.port + 1)
        made.run(name, "deploy", "clusters/shared", "--to", "systemd", *given)
        made.install(name, "clusters/shared")
    try:
        yield made
    finally:
        made.kill(*made.nodes)


def test_two_intact_disks_of_four_have_every_acknowledged_write_even_if_one_is_behind(operators: Operators) -> None:
    operators.start(*NAMES)
    with operators.client("alice", "clusters/shared") as client:
        client.submit_many([kv.put(key, key) for key in KEYS[:20]])
        operators.kill("alice")
        client.submit_many([kv.put(key, key) for key in KEYS[20:30]])
        client.submit_many([kv.put(b"large", b"v" * 4000)] * 100)
        wait_until(lambda: any((operators.host("bob") / "data").glob("snapshot-*.snap")), "bob has a snapshot")
        client.submit_many([kv.put(key, key) for key in KEYS[30:]])
        operators.kill("bob", "carol", "dave")  # at once, so the last writes need not be final on any disk
    shutil.rmtree(operators.host("dave") / "data")
    for name in ("carol", "dave"):  # carol's disk is intact
        declare = [sys.executable, "-m", "node.io", "--config", operators.host(name) / "config.toml", "--declare-lost"]
        subprocess.run(declare, check=True, cwd=ROOT, capture_output=True)
    for name in ("alice", "bob"):
        operators.send(operators.host(name) / "data", f"disk-of-{name}")

    operators.start(*NAMES)
    refusal = operators.run("bob", "backup", "saved", "--folder", "clusters/shared", code=1)
    assert "has not rejoined yet" in refusal
    assert "--disk" in refusal
    operators.kill(*NAMES)

    committee, recover = documented("committee"), [*documented("recover"), "--http-port", str(operators.port + 1)]
    check_that_the_author_cannot_leave_out_a_disk(operators, committee, recover)
    assert "bob: readable" in operators.run("carol", *committee)
    operators.send(operators.folder / "carol" / "recovered.toml", "recovered.toml")

    # A member that has not rejoined does not make a quorum.
    careful = [*(word for word in recover if word != "--unsafe"), "--disk", f"dave={operators.host('dave') / 'data'}"]
    assert "only if none of them is an older copy" in operators.run("dave", *careful, code=2)

    check_that_files_which_were_set_aside_make_a_quorum(operators)

    for name in NAMES:
        operators.run(name, *recover, "--yes")
        operators.install(name, "clusters/recovered")
    operators.start(*NAMES)
    with operators.client("dave", "clusters/recovered") as client:
        client.submit(kv.put(b"new", b"write"))
        answers = [client.query(kv.get(key), Consistency.LINEARIZABLE, patience_ms=20_000) for key in KEYS]
    assert [msgpack.unpackb(answer.result)[0] for answer in answers] == KEYS
    operators.run("carol", "backup", "saved", "--folder", "clusters/recovered")


def check_that_files_which_were_set_aside_make_a_quorum(operators: Operators) -> None:
    restored = operators.folder / "carol" / "disk-of-carol"
    restored.mkdir()
    for path in (operators.host("carol") / "data").glob("aside-1-*"):
        shutil.copy(path, restored / path.name.removeprefix("aside-1-"))
    disks = [f"--disk={name}=disk-of-{name}" for name in ("alice", "bob", "carol")]
    operators.run("carol", "recover", "clusters/shared", "local", *disks)


def check_that_the_author_cannot_leave_out_a_disk(operators: Operators, committee: list[str], recover: list[str]) -> None:
    place = committee.index("bob=disk-of-bob")
    operators.run("dave", *committee[: place - 1], *committee[place + 1 :])
    assert "was not made for this state" in operators.run("dave", *recover, "--yes", code=2)
    assert not (operators.folder / "dave" / "clusters" / "recovered").exists()
    (operators.folder / "dave" / "recovered.toml").unlink()
