"""Complete replicas with real BFT cores, on a network and disks that a test controls."""

import random
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from signers import Ring, Signer

from consensus import wire
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.timing import Timing
from node.disk import SNAPSHOT, Job
from node.kv import KvMachine
from node.protocol import Chunk, Introduce, SessionOpened
from node.replica.replica import Replica, Settings
from node.state.signed_requests import RequestCheck
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import Journal, read_segments
from node.storage.segment import Identity
from sim.check.audit.bft_log import translate
from sim.check.audit.folders import Item
from sim.faults.byzantine.keys import Notary
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

NAMES = ("n1", "n2", "n3", "n4")
COMMITTEE = Committee.usual("bench", 1, NAMES)
TIMING = Timing(idle=20_000, round=100_000, resend=50_000, mark_heights=3, snapshot_bytes=600)
SETTINGS = Settings(barrier=100_000)
STEP = 5_000


class Cluster:
    """The replicas, a network that delivers messages at once, and fast disks. `slow`: node -> milliseconds that each of its jobs
    for snapshots takes. `piece_ms`: milliseconds that each piece of a snapshot is on its way."""

    def __init__(self, slow: dict[str, int] | None = None, piece_ms: int = 0, timing: Timing = TIMING) -> None:
        self.now = 0
        self.timing = timing
        self.piece_ms = piece_ms
        self.pieces: deque[tuple[int, tuple[str, str, Any]]] = deque()  # (when it arrives, message as in `mail`)
        self.slow = slow or {}
        self.jobs: dict[str, deque[tuple[int, Job]]] = {name: deque() for name in self.slow}  # (when it is done, job)
        self.notary = Notary(NAMES)
        self.ring = Ring()
        self.disks = {name: MemoryDisk() for name in NAMES}
        for name in NAMES:
            self.disks[name].perform(Journal.create_ops(Identity("bench", name), 4096))
        self.replicas: dict[str, Replica] = {}
        self.said: dict[str, list[Any]] = {name: [] for name in NAMES}  # node -> its messages to clients
        self.roots: dict[int, set[bytes]] = {}  # index of a snapshot -> the different hashes of it that nodes computed
        self.mail: deque[tuple[str, str, Any]] = deque()  # (sender, receiver, message)
        for name in NAMES:
            self.boot(name)

    def make_core(self, name: str, check: RequestCheck) -> BftCore:
        return BftCore(name, COMMITTEE, self.notary.keyring(name), random.Random(name), self.timing, check.check)

    def delivers(self, source: str, dest: str, message: Any) -> bool:
        return dest in self.replicas

    def boot(self, name: str) -> None:
        disk, identity = self.disks[name], Identity("bench", name)
        disk.restart()
        journal, recovered = Journal.open(disk, identity, archive=True, reserve=4096)
        machine = KvMachine()
        check = RequestCheck("bench", self.ring.verify, machine.check)
        core = self.make_core(name, check)
        self.replicas[name] = replica = Replica(
            node=name,
            identity=identity,
            core=core,
            journal=journal,
            recovered=recovered,
            state=ReplicatedState(machine),
            disk=disk,
            newest=snapshot.newest(disk, identity),
            settings=SETTINGS,
            requests=check,
        )
        replica.start(self.now)

    def ask(self, name: str, message: Any) -> None:
        self.replicas[name].receive_client("client", message, self.now)

    def run(self, milliseconds: int) -> None:
        until = self.now + milliseconds * 1000
        while self.now < until:
            for name in list(self.replicas):
                self._turn(name)
            while self.pieces and self.pieces[0][0] <= self.now:
                self.mail.append(self.pieces.popleft()[1])
            while self.mail:
                source, dest, message = self.mail.popleft()
                if self.delivers(source, dest, message):
                    self.replicas[dest].receive_peer(source, message, self.now)
                    self._turn(dest)
            self.now += STEP

    def _turn(self, name: str) -> None:
        replica = self.replicas[name]
        jobs = self.jobs.get(name)
        while jobs and jobs[0][0] <= self.now:
            self._perform(name, jobs.popleft()[1])
        again = True
        while again:
            effects = replica.turn(self.now)
            again = effects.again
            for dest, message in [*effects.peers, *effects.bulk]:
                copy = wire.decode(wire.encode(message))
                if type(message) is Chunk and self.piece_ms:
                    self.pieces.append((self.now + self.piece_ms * 1000, (name, dest, copy)))
                else:
                    self.mail.append((name, dest, copy))
            self.said[name] += [message for _, message in effects.clients]
            for kind, fields in effects.events:
                if kind == "snapshot":
                    found = snapshot.pieces(self.disks[name], fields["index"])
                    self.roots.setdefault(found.meta.index, set()).add(found.meta.root)
            for job in effects.jobs:
                if job.lane == SNAPSHOT and jobs is not None:
                    jobs.append((max(self.now, jobs[-1][0] if jobs else 0) + self.slow[name] * 1000, job))
                else:
                    self._perform(name, job)
                    again = True

    def _perform(self, name: str, job: Job) -> None:
        self.disks[name].perform(job.ops)
        self.replicas[name].job_done(job.lane, job.number, self.now)

    def answers(self, name: str, kind: type) -> list[Any]:
        return [message for message in self.said[name] if type(message) is kind]

    def open(self, signer: Signer) -> int:
        """Open a session for a client at all nodes. Returns its number."""
        for name in NAMES:
            self.ask(name, Introduce(signer.key))
        self.ask("n2", signer.open(1))
        self.run(200)
        opened = [self.answers(name, SessionOpened) for name in NAMES]
        assert opened[0]
        assert all(said == opened[0] for said in opened)
        return opened[0][0].session

    def source(self, folder: Path) -> Iterator[Item]:
        """Reads the journal of the node that `folder` names, for `ArchivedLog`."""
        views = read_segments(self.disks[folder.name])
        records = [(view.name, record) for view in views for batch in view.batches for record in batch.records]
        return translate(iter(records))
