"""Four operators follow docs/how-to/run-with-several-operators.md, under load."""

import json
import re
import shutil
from pathlib import Path

import pytest
from application import Application
from four_operators import NAMES
from real_hosts import Hosts, command
from real_node import wait_until

from sim.local.network.namespaces import address

pytestmark = pytest.mark.slow

PAGE = "run-with-several-operators.md"
DOMAINS = dict(zip(NAMES, "ABCD", strict=True))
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

    def folder(self, name: str) -> Path:
        return self.hosts.operator / name

    def run(self, name: str, command: str) -> str:
        """Run a command that cannot see the folders of the other operators."""
        hidden = [f"mount -t tmpfs none {self.folder(other)}" for other in NAMES if other != name]
        (self.folder(name) / "command.sh").write_text("\n".join([*hidden, command]), encoding="utf-8")
        return self.hosts.operate(f"cd {name} && unshare --mount bash -e command.sh")

    def command(self, name: str, beginning: str) -> str:
        """Return the first such command of the page, as this operator would write it."""
        first = command(PAGE, beginning).splitlines()[0]
        own = first.replace(address(1), address(number_of(name))).replace("=A", f"={DOMAINS[name]}")
        return own if " committee " in own else own.replace("alice", name)

    def follow(self, name: str, beginning: str, more: str = "") -> str:
        return self.run(name, self.command(name, beginning) + more)

    def send(self, sender: str, path: str) -> None:
        """Give a file or folder to all other operators."""
        source = self.folder(sender) / path
        for name in NAMES:
            if name != sender:
                (shutil.copytree if source.is_dir() else shutil.copy)(source, self.folder(name) / path)

    def start_all(self, cluster: str) -> None:
        def start(name: str) -> str:
            return self.follow(name, f"scp -r {cluster}/") + self.follow(name, f"rm -r {cluster}/")

        self.hosts.side_by_side(start, NAMES)


def number_of(name: str) -> int:
    return NAMES.index(name) + 1


def fingerprints(outputs: list[str]) -> set[str]:
    return {re.findall(r"\b[0-9a-f]{64}\b", output)[-1] for output in outputs}


def test_four_operators_run_a_cluster_that_survives_lost_power_and_disks_and_is_recovered(hosts: Hosts) -> None:
    operators, application = Operators(hosts), Application(hosts, "kv")
    hosts.boot(1, 2, 3, 4)
    old = deploy(operators)
    with application.writing("alice/clusters/shared"):
        check_that_alice_cannot_pose_as_another(operators)
        lose_the_disk_of_carol(operators)
        # Every write now needs carol's vote.
        hosts[number_of("dave")].cut_power()
        application.wait_for_writes()
        backed_up = application.acknowledged()
        operators.follow("bob", "ridethrough cluster backup")
        hosts.boot(number_of("dave"))
    recovered = recover(operators)
    application.assert_kept("dave/clusters/recovered", backed_up)

    # The same again, in a cluster whose log does not have the whole state.
    for name in NAMES:
        operators.run(name, "rm -r backups recovered.toml clusters/shared && mv clusters/recovered clusters/shared")
    lost_by_the_recovery = application.acknowledged() - backed_up
    with application.writing("bob/clusters/shared"):
        lose_the_disk_of_carol(operators)
        hosts[number_of("alice")].cut_power()
        application.wait_for_writes()
    operators.follow("bob", "ridethrough cluster backup")
    hosts.boot(number_of("alice"))
    assert len({old, recovered, recover(operators)}) == 3
    application.assert_kept("alice/clusters/recovered", application.acknowledged() - lost_by_the_recovery)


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


def lose_the_disk_of_carol(operators: Operators) -> None:
    hosts, number = operators.hosts, number_of("carol")
    hosts[number].lose_disk()
    hosts.boot(number)
    operators.follow("carol", "ridethrough cluster replace")
    [declare] = [line for line in command(PAGE, "scp -r clusters/shared/").splitlines() if line.endswith("--declare-lost")]
    operators.run("carol", declare.replace("alice", "carol").replace(address(1), address(number)))

    def has_rejoined() -> bool:
        printed = operators.run("carol", "ridethrough cluster status --folder clusters/shared --json 2>/dev/null || true")
        status = json.loads(printed)["nodes"]["carol"]["status"]
        return bool(status and status["facts"].get("rejoined_round"))

    wait_until(has_rejoined, "carol has rejoined", 300)


def recover(operators: Operators) -> str:
    """Start a new cluster from bob's backup, on the hosts of the old one. Returns its fingerprint."""
    operators.send("bob", "backups")
    printed = [operators.follow("bob", "ridethrough cluster committee recovered.toml")]
    operators.send("bob", "recovered.toml")
    printed += [operators.follow(name, "ridethrough cluster recover") for name in NAMES]
    [fingerprint] = fingerprints(printed)
    operators.start_all("clusters/recovered")
    return fingerprint
