"""Four operators follow docs/how-to/run-with-several-operators.md, on hosts with networks and folders of their own. Skipped where
namespaces are not available."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from documented_commands import ROOT
from four_operators import NAMES
from real_node import wait_until
from several_hosts import MARKS, Hosts

from sim.local.network.namespaces import address

pytestmark = MARKS

PAGE = ROOT / "docs" / "how-to" / "run-with-several-operators.md"
DOMAINS = dict(zip(NAMES, "ABCD", strict=True))
WRITES = 20
CLIENT = f"""
import msgpack, pathlib, sys
from node import Consistency, kv
from node.io.client import SyncClient, file

folder, new, *old = sys.argv[1:]
where = file.load(pathlib.Path(folder, "clients", "default"))
with SyncClient(where.members, where.tls, cluster=where.cluster, signing=where.signing) as client:
    client.submit_many([kv.put(f"{{new}}{{number}}".encode(), new.encode()) for number in range({WRITES})])
    for word in old:
        for number in range({WRITES}):
            answer = client.query(kv.get(f"{{word}}{{number}}".encode()), Consistency.LINEARIZABLE, patience_ms=20_000)
            assert msgpack.unpackb(answer.result)[0] == word.encode(), (word, number)
"""
"""Writes keys that begin with one word, and reads those of earlier words."""
CONNECT = """
import pathlib, sys, tempfile, trio
from consensus import wire
from node.io.client import file
from node.io.net import frames
from node.io.security import certificates
from node.protocol import Hello, Ping, Pong

kind, name, role = sys.argv[1:]
folder, out = pathlib.Path("clusters/shared"), pathlib.Path(tempfile.mkdtemp(dir="."))
where = file.load(folder / "clients" / "default")
issue = certificates.issue_node if kind == "node" else certificates.issue_client
issued = issue(folder / "ca", out, where.cluster, name)
context = frames.client_context(where.tls.ca, issued.certificate, issued.key)
bob = next(member.address for member in where.members if member.id == "bob")

async def main():
    stream = await frames.connect(bob.host, bob.port, context, cluster=where.cluster, expect_node="bob", timeout_s=30)
    await stream.send([wire.encode(Hello(wire.VERSION, where.cluster, role)), wire.encode(Ping(1))])
    with trio.fail_after(30):
        while messages := await stream.receive():  # a node answers Hello before it decides
            if any(type(message) is Pong for message in messages):
                return print("served")
            print(messages)
        print("refused:", stream.ended)

trio.run(main)
"""
"""Connects to bob's node with a certificate from the secrets in the current folder, and tries to use the connection."""


class Operators:
    """Runs the commands of the page as each operator, in a folder of their own."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        for name in NAMES:
            self.folder(name).mkdir()
            (self.folder(name) / "client.py").write_text(CLIENT, encoding="utf-8")

    def folder(self, name: str) -> Path:
        return self.hosts.operator / name

    def run(self, name: str, command: str) -> str:
        """Run a command that cannot see the folders of the other operators."""
        hidden = [f"mount -t tmpfs none {self.folder(other)}" for other in NAMES if other != name]
        (self.folder(name) / "command.sh").write_text("\n".join([*hidden, command]), encoding="utf-8")
        return self.hosts.operate(f"cd {name} && unshare --mount bash -e command.sh")

    def command(self, name: str, beginning: str) -> str:
        """Return a command of the page as this operator would write it."""
        command = (
            self.hosts.command(beginning, PAGE).replace(address(1), address(number_of(name))).replace("=A", f"={DOMAINS[name]}")
        )
        return command if " committee " in command else command.replace("alice", name)

    def follow(self, name: str, beginning: str, more: str = "") -> str:
        return self.run(name, self.command(name, beginning) + more)

    def send(self, sender: str, path: str) -> None:
        """Give a file or folder to all other operators."""
        source = self.folder(sender) / path
        for name in NAMES:
            if name != sender:
                (shutil.copytree if source.is_dir() else shutil.copy)(source, self.folder(name) / path)

    def copy_to_host(self, name: str, cluster: str) -> None:
        self.run(name, self.command(name, "cd clusters/shared && scp").replace("clusters/shared", cluster))

    def start_all(self, cluster: str) -> None:
        for name in NAMES:
            self.copy_to_host(name, cluster)
            self.hosts.start(number_of(name), packages=False)
            shutil.rmtree(self.folder(name) / cluster / "nodes" / name / "data")


def number_of(name: str) -> int:
    return NAMES.index(name) + 1


def fingerprints(outputs: list[str]) -> set[str]:
    return {re.findall(r"\b[0-9a-f]{64}\b", output)[-1] for output in outputs}


@pytest.fixture
def operators(tmp_path: Path) -> Iterator[Operators]:
    with closing(Hosts(tmp_path, "operators", domains="ABCD")) as hosts:
        yield Operators(hosts)


def test_four_operators_run_a_cluster_that_survives_a_dark_domain_and_is_recovered(operators: Operators) -> None:
    old = deploy(operators)
    operators.run("alice", "python client.py clusters/shared first")
    check_that_alice_cannot_pose_as_another(operators)
    lose_the_disk_of_carol(operators, "clusters/shared")

    # Every write now needs carol's vote.
    hosts = operators.hosts
    hosts.links.silence("D")
    hosts.kill(number_of("dave"))
    operators.run("bob", "python client.py clusters/shared dark first")
    assert hosts.links.dropped("D") > 0
    operators.follow("bob", "ridethrough cluster backup")
    hosts.links.restore("D")

    recovered = recover(operators)
    operators.run("dave", "python client.py clusters/recovered recovered first dark")

    # The same again, in a cluster whose log does not have the whole state.
    lose_the_disk_of_carol(operators, "clusters/recovered")
    hosts.kill(number_of("alice"))
    for name in NAMES:
        operators.run(name, "rm -r backups recovered.toml clusters/shared && mv clusters/recovered clusters/shared")
    operators.run("bob", "python client.py clusters/shared last first")
    operators.follow("bob", "ridethrough cluster backup")
    assert len({old, recovered, recover(operators)}) == 3
    operators.run("alice", "python client.py clusters/recovered again first dark recovered last")


def deploy(operators: Operators) -> str:
    """Start the cluster, and return its fingerprint."""
    for name in NAMES:
        operators.follow(name, "ridethrough cluster keys")
        operators.follow(name, "cp keys/member.toml")
        operators.send(name, f"{name}.toml")
    printed = [operators.follow("alice", "ridethrough cluster committee committee.toml", " --machine kv")]
    operators.send("alice", "committee.toml")
    printed += [operators.follow(name, "ridethrough cluster deploy") for name in NAMES]
    [fingerprint] = fingerprints(printed)
    operators.start_all("clusters/shared")
    return fingerprint


def check_that_alice_cannot_pose_as_another(operators: Operators) -> None:
    (operators.folder("alice") / "connect.py").write_text(CONNECT, encoding="utf-8")
    for allowed in ("client alice.new client", "node alice 'client for client/alice.new'"):
        assert operators.run("alice", f"python connect.py {allowed}").endswith("served\n")
    for identity, reason in (
        ("node carol peer", "was issued by the operator of alice"),
        ("client bob.operator client", "was issued by the operator of alice"),
        ("node alice 'client for client/bob.operator'", "must not speak as"),
    ):
        answer = operators.run("alice", f"python connect.py {identity}")
        assert reason in answer
        assert answer.splitlines()[-1].startswith("refused:")

    def ask(name: str) -> str:
        curl = f"curl -sS --cacert ca.pem --cert cert.pem --key key.pem https://{address(number_of(name))}:8101/livez"
        return operators.run(
            "alice", f"cd clusters/shared/clients/default && {curl} -o /dev/null -w '%{{http_code}}' 2>&1 || true"
        )

    assert ask("alice") == "200"
    assert "certificate" in ask("bob"), "her HTTP clients trust no server that another operator has certified"


def lose_the_disk_of_carol(operators: Operators, cluster: str) -> None:
    hosts, number = operators.hosts, number_of("carol")
    hosts.kill(number)
    shutil.rmtree(hosts.hosts / address(number) / "var" / "lib" / "ridethrough")
    operators.copy_to_host("carol", cluster)
    hosts.on_host(number, operators.command("carol", "cd /opt/ridethrough && venv/bin/python"))
    hosts.on_host(number, "systemctl start ridethrough")
    curl = f"curl -s --cacert ca.pem --cert cert.pem --key key.pem https://{address(number)}:8101/status"

    def has_rejoined() -> bool:
        status = operators.run("carol", f"cd {cluster}/clients/default && {curl} || true")
        return re.search(r'"rejoined_round": ?[1-9]', status) is not None

    wait_until(has_rejoined, "carol has rejoined")


def recover(operators: Operators) -> str:
    """Start a new cluster from bob's backup, and return its fingerprint."""
    for name in NAMES:
        operators.hosts.end(number_of(name))
    operators.send("bob", "backups")
    printed = [operators.follow("bob", "ridethrough cluster committee recovered.toml")]
    operators.send("bob", "recovered.toml")
    printed += [operators.follow(name, "ridethrough cluster recover") for name in NAMES]
    [fingerprint] = fingerprints(printed)
    operators.start_all("clusters/recovered")
    return fingerprint
