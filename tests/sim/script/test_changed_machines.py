"""An author edits the file of a `StateMachine` between two starts of real nodes."""

import os
import signal
import sys

import pytest

from ridethrough import ClusterError, CommandFailed, LocalCluster

pytestmark = pytest.mark.process

TILL = """
from ridethrough import StateMachine, command, query

class Till(StateMachine):
    def __init__(self):
        self.paid = []

    @command
    def pay(self, parts):
        total = 0.0
        for part in parts:
            total += part
        if total < 1:
            raise ValueError("too little")
        self.paid.append(parts)

    @query
    def payments(self):
        return len(self.paid)
"""
TENTHS = [0.1] * 10
"""Added one by one, as `sum` did before Python 3.12, they are a little less than 1."""
WITH_SUM = TILL.replace("if total < 1", "if sum(parts) < 1")
WITH_TIPS = WITH_SUM.replace("self.paid = []", "self.paid, self.tips = [], []").replace(
    "self.paid.append(parts)", "self.paid.append(parts)\n        self.tips.append(0)\n        return len(self.tips)"
)


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    (tmp_path / "till.py").write_text(TILL)
    yield tmp_path / "till.py"
    sys.modules.pop("till", None)


def till(nodes: int = 1, protocol: str = "raft") -> LocalCluster:
    return LocalCluster("cluster", nodes=nodes, domains=nodes, protocol=protocol, machine="till:Till")


def pay_and_be_refused(client) -> None:
    client.call("pay", [1.0])
    with pytest.raises(CommandFailed):
        client.call("pay", TENTHS)


def test_a_cluster_that_was_killed_right_after_its_reply_starts_only_with_the_earlier_code(source):
    with till() as cluster, cluster.client() as client:
        pid = cluster.status().nodes["n1"].pid
        pay_and_be_refused(client)
        os.kill(pid, signal.SIGKILL)

    source.write_text(WITH_SUM)
    with pytest.raises(ClusterError, match="code has changed"), till():
        pass

    source.write_text(TILL)
    with till() as cluster, cluster.client() as client:
        assert client.ask("payments") == 1


@pytest.mark.parametrize(("nodes", "protocol"), [(3, "raft"), (4, "bft")])
def test_a_command_and_the_attributes_change_without_losing_the_state(source, nodes, protocol):
    with till(nodes, protocol) as cluster, cluster.client() as client:
        pay_and_be_refused(client)
        cluster.wait_caught_up()

        source.write_text(WITH_TIPS)
        for node in cluster.nodes:
            cluster.stop(node)
            cluster.start(node, wait=60)
            cluster.wait_caught_up()

        assert client.call("pay", TENTHS) == 1
        assert client.ask("payments") == 2
        cluster.wait_caught_up()
        verified = cluster.verify()

    assert not verified.failed
    assert "writes_in_log" in verified.not_checked  # no one version of the class explains the whole log


SLOW_TO_SAVE = """
import time

class Slow:
    def __init__(self):
        self.count = 0

    def check(self, command):
        return None

    def apply(self, commands):
        self.count += len(commands)
        return [b""] * len(commands)

    def query(self, query):
        return str(self.count).encode()

    def digest(self):
        return self.query(b"")

    def snapshot(self):
        time.sleep(3.5 if self.count else 0)
        return [self.digest()]

    def restore(self, chunks):
        self.count = int(b"".join(chunks))
"""


def test_a_machine_that_takes_long_to_save_its_state_stops_in_an_orderly_way(source):
    source.write_text(SLOW_TO_SAVE)
    with LocalCluster("cluster", nodes=1, domains=1, machine="till:Slow") as cluster:
        cluster.client().submit(b"one")

        cluster.stop("n1")

        assert cluster.status().nodes["n1"].last_exit.code == 0
