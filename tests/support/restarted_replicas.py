"""Complete replicas with a user's machine, whose code a test changes between two starts. Messages and disk jobs take no time."""

import random
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256
from typing import Any

from signers import Ring

from consensus import wire
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.timing import Timing as BftTiming
from consensus.raft import RaftCore, Timing
from node.disk import Op
from node.methods.machine import MethodMachine
from node.protocol import Introduce, OpenSession, Outcome, SessionOpened, Submit
from node.replica.replica import Replica, Settings
from node.state.signed_requests import RequestCheck
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import Journal
from node.storage.segment import Identity
from ridethrough import StateMachine, encode_call
from sim.faults.byzantine.keys import Notary
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

STEP_US = 5_000
RESERVE_BYTES = 1 << 16
BFT_TIMING = BftTiming(idle=20_000, round=100_000, resend=50_000, mark_heights=3, idle_heights=400)


class Cluster:
    """`ops`: node -> all that it has done with its disk. `events`: node -> the names of its events."""

    def __init__(
        self, machine: type, nodes: int, protocol: str = "raft", settings: Settings | None = None, *, late: str = ""
    ) -> None:
        """`late`: a node that is not started yet."""
        self.names = tuple(f"n{number}" for number in range(1, nodes + 1))
        self.is_bft = protocol == "bft"
        self.settings = settings or Settings()
        self.now = STEP_US
        self.delivers: Callable[[str, str, Any], bool] = lambda source, dest, message: True
        self.disks = {name: MemoryDisk() for name in self.names}
        self.replicas: dict[str, Replica] = {}
        self.ops: dict[str, list[Op]] = {name: [] for name in self.names}
        self.events: dict[str, list[str]] = {name: [] for name in self.names}
        self._notary, self._ring = Notary(self.names), Ring()
        self._signer = self._ring.signer("alice")
        self._mail: deque[tuple[str, str, Any]] = deque()
        self._replies: list[Any] = []
        self._session = self._seq = 0
        for name, disk in self.disks.items():
            disk.perform(Journal.create_ops(Identity("bench", name), RESERVE_BYTES))
        self.start(machine, *(name for name in self.names if name != late))
        self.run(1000)

    def start(self, declared: type, *names: str, python: tuple[int, int] = (3, 15)) -> None:
        """Start some nodes, or all. Classes with different names count as different code."""
        code = bytes(python) + sha256(declared.__name__.encode()).digest()[:4]
        for name in names or self.names:
            disk, identity = self.disks[name], Identity("bench", name)
            disk.restart()
            journal, recovered = Journal.open(disk, identity, reserve=RESERVE_BYTES)
            machine = MethodMachine(declared()) if issubclass(declared, StateMachine) else declared()
            requests = RequestCheck("bench", self._ring.verify, machine.check) if self.is_bft else None
            self.replicas[name] = Replica(
                node=name,
                identity=identity,
                core=self._core(name, requests),
                journal=journal,
                recovered=recovered,
                state=ReplicatedState(machine),
                disk=disk,
                newest=snapshot.newest(disk, identity),
                settings=replace(self.settings, code=code),
                requests=requests,
            )
            self.replicas[name].start(self.now)

    def _core(self, name: str, requests: RequestCheck | None) -> Any:
        rng = random.Random(f"{name}/{self.now}")
        if requests is None:
            return RaftCore(name, self.names, rng, Timing())
        committee = Committee.usual("bench", 1, self.names)
        return BftCore(name, committee, self._notary.keyring(name), rng, BFT_TIMING, requests.check)

    def kill(self, *names: str) -> None:
        """End some processes, or all, as `kill -9` does."""
        for name in names or [*self.replicas]:
            del self.replicas[name]

    def stop(self, *names: str) -> None:
        """Shut down some nodes, or all. They hear nothing more from each other."""
        for name in names or [*self.replicas]:
            self.replicas[name].leave(self.now)
            self._turn(name)
            assert not self.replicas.pop(name).busy

    @property
    def leader(self) -> str:
        return next(name for name, replica in self.replicas.items() if replica.view.role == "leader")

    @property
    def followers(self) -> list[str]:
        return [name for name in self.names if name != self.leader]

    @property
    def quarantined(self) -> list[str]:
        return sorted(name for name, replica in self.replicas.items() if replica.quarantined)

    def problem(self, name: str) -> str:
        return self.replicas[name].status(self.now)["replay_problem"] or ""

    def instance(self, name: str) -> Any:
        machine = self.replicas[name].state.machine
        return machine.instance() if isinstance(machine, MethodMachine) else machine

    def call(self, name: str, *args: object) -> bytes:
        return self.submit(encode_call(name, *args))

    def begin_call(self, name: str, *args: object) -> None:
        """Like `call`, in the open session, but without any waiting."""
        self._send(self._submission(encode_call(name, *args)))

    def submit(self, command: bytes) -> bytes:
        """Returns the command's result as soon as one node has given it. No further message is delivered after that."""
        if not self._session:
            for replica in self.replicas.values() if self.is_bft else ():
                replica.receive_client("client", Introduce(self._signer.key), self.now)
            self._session = self._request(self._signer.open(1) if self.is_bft else OpenSession(1), SessionOpened).session
        return self._request(self._submission(command), Outcome).results[0]

    def _submission(self, command: bytes) -> Any:
        self._seq += 1
        fields = (self._session, self._seq - 1, [self._seq], [command])
        return self._signer.submit(*fields) if self.is_bft else Submit(*fields)

    def _send(self, message: Any) -> None:
        serving = [name for name in self.replicas if name not in self.quarantined]
        self.replicas[serving[0] if self.is_bft else self.leader].receive_client("client", message, self.now)

    def _request(self, message: Any, kind: type) -> Any:
        def replies() -> list[Any]:
            return [reply for reply in self._replies if type(reply) is kind and getattr(reply, "seqs", wanted) == wanted]

        wanted = [self._seq]
        self._send(message)
        self.run(5000, until=replies)
        return replies()[0]

    def run(self, milliseconds: int, until: Callable[[], object] = bool) -> None:
        end = self.now + milliseconds * 1000
        while self.now < end:
            for name in self.replicas:
                self._turn(name)
            while self._mail and not until():
                source, dest, message = self._mail.popleft()
                if dest in self.replicas and source in self.replicas and self.delivers(source, dest, message):
                    self.replicas[dest].receive_peer(source, message, self.now)
                    self._turn(dest)
            if until():
                return
            self.now += STEP_US

    def _turn(self, name: str) -> None:
        replica, again = self.replicas[name], True
        while again:
            effects = replica.turn(self.now)
            again = effects.again or bool(effects.jobs)
            self._mail += [(name, dest, wire.decode(wire.encode(one))) for dest, one in [*effects.peers, *effects.bulk]]
            self._replies += [message for _, message in effects.clients]
            self.events[name] += [kind for kind, _ in effects.events]
            for job in effects.jobs:
                self.ops[name] += job.ops
                self.disks[name].perform(job.ops)
                replica.job_done(job.lane, job.number, self.now)
