"""Tests of how much work an update takes. They count, and do not measure time, so a busy machine does not change them.
`tests/sim/virtual/test_cost_of_an_update.py` counts over a longer time, with heartbeats and comparisons of states.

If a change makes a number smaller, lower it here. If it makes one larger, it needs a reason."""

import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from consensus import wire
from node.disk import Append, Sync
from node.io.config import file as config_file
from node.io.disk.file_disk import FileDisk
from node.io.security import keys
from node.io.server.recovery import recover
from node.kv import get, put
from node.protocol import Answer, Consistency, OpenSession, Outcome, Query, SessionOpened, SignedOpen, SignedSubmit, Submit
from node.state.signed_requests import open_statement, submit_statement
from sim.bench.loads import Load
from sim.bench.systems import cluster

UPDATE = bytes(put(b"key-0000000001", bytes(256)))


class Counted:
    """Replicas as a node's process makes them. Each message and each finished write wakes its node once. Time stands still unless
    `wait` is called, so heartbeats are not counted."""

    def __init__(self, folder: Path, disks: list[FileDisk]) -> None:
        configs = [config_file.load(disk_folder / "config.toml")[0] for disk_folder in sorted(folder.glob("n?"))]
        self.cluster = configs[0].cluster
        self.replicas = {config.node: recover(config, disk) for config, disk in zip(configs, disks, strict=True)}
        self.disks = dict(zip(self.replicas, disks, strict=True))
        self.now = 0
        self.counts: Counter[str] = Counter()
        self.replies: list[Any] = []
        self._inputs: deque[tuple[str, Callable[[], None]]] = deque()
        for replica in self.replicas.values():
            replica.start(0)

    def wait(self, microseconds: int) -> None:
        for _ in range(microseconds // 10_000):
            self.now += 10_000
            self._inputs += [(name, lambda: None) for name in self.replicas]
            self._run()

    def ask(self, node: str, *messages: Any) -> Counter[str]:
        """Let a client send messages together. Returns what was counted until nothing happens any more."""

        def receive() -> None:
            for message in messages:
                self.replicas[node].receive_client("client", message, self.now, "client/test")

        self.counts.clear()
        self.replies.clear()
        self._inputs.append((node, receive))
        self._run()
        return Counter(self.counts)

    def _run(self) -> None:
        while self._inputs:
            name, give = self._inputs.popleft()
            self.counts["wake-ups"] += 1
            give()
            while self._turn(name):
                pass

    def _turn(self, name: str) -> bool:
        replica = self.replicas[name]
        effects = replica.turn(self.now)
        for peer, message in effects.peers:
            self.counts.update({"messages": 1, "bytes sent": len(wire.encode(message))})
            self._inputs.append((peer, partial(self.replicas[peer].receive_peer, name, message, self.now)))
        for job in effects.jobs:
            self.disks[name].perform([op for op in job.ops if type(op) is not Sync])
            self.counts["fsyncs"] += sum(type(op) is Sync for op in job.ops)
            self.counts["bytes written"] += sum(len(op.data) for op in job.ops if type(op) is Append)
            self._inputs.append((name, partial(replica.job_done, job.lane, job.number, self.now)))
        self.replies += [message for _, message in effects.clients]
        return effects.again


@contextmanager
def counted(folder: Path, protocol: str, nodes: int) -> Iterator[Counted]:
    members = cluster.write_cluster(folder, nodes, protocol, {})
    disks = [FileDisk(folder / member.id / "data") for member in members]
    try:
        yield Counted(folder, disks)
    finally:
        for disk in disks:
            disk.close()


def test_the_work_of_raft_for_one_update_for_many_and_for_reads(tmp_path: Path) -> None:
    with counted(tmp_path, "raft", 3) as nodes:
        nodes.wait(1_500_000)
        leader = nodes.replicas["n1"].view.leader
        assert leader is not None
        nodes.ask(leader, OpenSession(1))
        (session,) = [reply.session for reply in nodes.replies if type(reply) is SessionOpened]
        nodes.ask(leader, Submit(session, 0, [1], [UPDATE]))

        one = nodes.ask(leader, Submit(session, 1, [2], [UPDATE]))
        assert [type(reply) for reply in nodes.replies] == [Outcome]
        assert (one["messages"], one["fsyncs"], one["wake-ups"]) == (4, 3, 8)
        assert 2 * len(UPDATE) < one["bytes sent"] <= 720
        assert 3 * len(UPDATE) < one["bytes written"] <= 1_250

        def update_500_times(after: int) -> Counter[str]:
            firsts = (after + 1, after + 251)
            return nodes.ask(leader, *(Submit(session, after, list(range(one, one + 250)), [UPDATE] * 250) for one in firsts))

        update_500_times(after=2)  # a new leader first finds out how much its links carry
        many = update_500_times(after=502)
        assert sum(len(reply.seqs) for reply in nodes.replies) == 500
        assert (many["messages"], many["fsyncs"], many["wake-ups"]) == (4, 3, 8)
        assert many["bytes sent"] <= 2 * 500 * (len(UPDATE) + 7)
        assert many["bytes written"] <= 3 * 500 * (len(UPDATE) + 7)

        reads = nodes.ask(leader, *(Query(number, Consistency.LINEARIZABLE, 0, 1_000_000, get(b"k")) for number in range(64)))
        assert [type(reply) for reply in nodes.replies] == [Answer] * 64
        assert (reads["messages"], reads["fsyncs"], reads["wake-ups"]) == (4, 0, 5)


@pytest.mark.medium
def test_the_work_of_the_bft_protocol_for_an_update(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    key, sodium = keys.SigningKey(), keys._sodium()
    with counted(tmp_path, "bft", 4) as nodes:

        def counting(name: str, function: Callable[..., bytes]) -> Callable[..., bytes]:
            return lambda *arguments: nodes.counts.update([name]) or function(*arguments)

        def update(seq: int) -> Counter[str]:
            signature = key.sign(submit_statement(nodes.cluster, session, seq - 1, [seq], [UPDATE]))
            return nodes.ask("n1", SignedSubmit(session, seq - 1, [seq], [UPDATE], key.public, signature))

        functions = {
            "crypto_sign": counting("signed", sodium.crypto_sign),
            "crypto_sign_open": counting("verified", sodium.crypto_sign_open),
        }
        monkeypatch.setattr(keys, "_sodium", lambda: SimpleNamespace(**functions))
        nodes.wait(10_000)
        nodes.ask("n1", SignedOpen(key.public, 1, key.sign(open_statement(nodes.cluster, key.public, 1))))
        (session,) = [reply.session for reply in nodes.replies if type(reply) is SessionOpened]
        work = [update(seq) for seq in range(1, 9)]
        assert [type(reply) for reply in nodes.replies] == [Outcome]
        # The batch goes to three members. Then two rounds. In both, the leader sends its proposal and its vote to all. The
        # other votes go to the next leader in the first round, and to all in the second.
        assert {(one["messages"], one["signed"]) for one in work} == {(3 + (6 + 2) + (6 + 9), 2 * (1 + 4))}
        most = {name: max(one[name] for one in work) for name in ("fsyncs", "verified", "wake-ups")}
        assert most == {"fsyncs": 8, "verified": 31, "wake-ups": 35}


def reads_and_writes(pids: list[int]) -> int:
    """Returns how many system calls that read or write these processes have made."""
    lines = [line.split() for pid in pids for line in Path(f"/proc/{pid}/io").read_text(encoding="utf-8").splitlines()]
    return sum(int(count) for name, count in lines if name in ("syscr:", "syscw:"))


@pytest.mark.process
@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="this kernel does not count the system calls of a process")
def test_real_nodes_make_no_system_call_in_vain_for_an_update(tmp_path: Path) -> None:
    # The leader reads the request and writes the answer: 2. Four messages between nodes are written and read: 8. Each node writes
    # its journal, and its disk thread wakes its main loop: 6.
    for_an_update, each_second = 16, 550  # the latter for heartbeats and pings
    with cluster.running(tmp_path, 3, 256, "raft") as running:
        running.first_write()
        began, before = time.monotonic(), reads_and_writes(running.servers.pids)
        updates = running.measure(Load(1), 0.0, 1.5).recorder.acknowledged
        calls = reads_and_writes(running.servers.pids) - before
        assert 0 < calls <= for_an_update * updates + each_second * (time.monotonic() - began)
