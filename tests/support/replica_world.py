"""A simulated cluster of complete replicas. They run the real core, journal and sessions on virtual disks. The network loses,
repeats and reorders messages. Power cuts lose unsynced bytes. Clients retry with the same sequence numbers at other nodes.

Time is virtual, and a run depends only on its seed. `World.run_story` injects faults, repairs everything, waits for progress, and
compares what clients saw with the log. `World.bites` counts how often each fault had an effect.
"""

from __future__ import annotations

import hashlib
import heapq
import random
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgpack
from replica_clients import LOG_KEY, Client
from replica_host import Host

from consensus import wire
from consensus.raft import Timing
from node.kv import KvMachine, get
from node.machine import Machine
from node.protocol import Chunk, ChunkRequest, DigestReport, Outcome
from node.replica.replica import Replica, Settings
from node.storage.journal import read_segments
from node.storage.snapshot import SnapshotError
from sim.check.audit.folders import Damage, Item
from sim.check.history import Operation
from sim.check.run.all_checks import CheckResults, check_everything
from sim.check.run.replicated import NodeState

TIMING = Timing(heartbeat=25_000, election=120_000, stall=2_000_000, retain_bytes=800)
SETTINGS = Settings(
    barrier=60_000,
    fresh=300_000,
    digest=250_000,
    session_ttl=1_200_000,
    max_command_bytes=4096,
    max_sessions=7,
    queries_in_queue=12,
    snapshot_bytes=6000,
)


class World:
    """`size` replicas and `clients` clients. All random choices follow from `seed`."""

    def __init__(
        self,
        seed: int,
        size: int = 3,
        clients: int = 4,
        machine_of: Callable[[str], Machine] = lambda name: KvMachine(),
        settings: Settings = SETTINGS,
        timing: Timing = TIMING,
    ) -> None:
        self.seed = seed
        self.now = 0
        self.machine_of, self.settings, self.timing = machine_of, settings, timing
        self.names = [f"n{i}" for i in range(1, size + 1)]
        self.severed: set[tuple[str, str]] = set()
        """(sender, receiver) of all links that are cut."""
        self.loss, self.repeat = 0.02, 0.02
        self.bites: Counter[str] = Counter()
        self.events: list[tuple[int, str, str, dict[str, Any]]] = []
        self.history: list[Operation] = []
        self.tokens: dict[tuple[int, int], bytes] = {}
        """(session, sequence number) -> the unique text that this command appends to the value of `LOG_KEY`."""
        self.chains: dict[int, bytes] = {}
        """Index -> the hash of all entries up to it."""
        self.digests: dict[int, tuple[bytes, bytes]] = {}
        """Index -> (digest of the state, hash of all entries) that the replicas have reported."""
        self.outcomes: dict[tuple[int, int], tuple[Any, ...]] = {}
        """(session, sequence number) -> the first reply: (index, place, hash of all entries, result)."""
        self.excused: set[str] = set()
        """Replicas that have diverged on purpose. Their messages are not compared with those of the others."""
        self._rngs: dict[str, random.Random] = {}
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._count = 0
        self._hash = hashlib.sha256()
        self.hosts = {name: Host(self, name) for name in self.names}
        for host in self.hosts.values():
            host.boot()
        self.clients = [Client(self, f"c{i}") for i in range(clients)]

    def rng(self, name: str) -> random.Random:
        """Returns a new random stream for `name`."""
        return random.Random(f"{self.seed}/{name}")

    def rng_of(self, name: str) -> random.Random:
        """Returns the random stream of `name`, which continues where it was."""
        if name not in self._rngs:
            self._rngs[name] = self.rng(name)
        return self._rngs[name]

    @property
    def trace(self) -> str:
        """A hash of all delivered messages and their times."""
        return self._hash.hexdigest()

    # -- time

    def at(self, delay: int, action: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._events, (self.now + delay, self._count, action))

    def run(self, duration: int, until: Callable[[], bool] = lambda: False) -> bool:
        """Advance time by `duration`, or until `until()` is true. Returns whether it is true."""
        end = self.now + duration
        while self._events and self._events[0][0] <= end:
            self.now, _, action = heapq.heappop(self._events)
            action()
            if until():
                return True
        self.now = end
        return until()

    # -- network

    def carry(self, way: str, message: Any, arrive: Callable[[Any], None], open_: Callable[[], bool] = lambda: True) -> None:
        """Deliver a message after a random delay, sometimes twice or not at all. It is encoded and decoded, so that sender and
        receiver do not share objects."""
        rng = self.rng_of("link/" + way)
        data = wire.encode(message)
        copies = 0 if rng.random() < self.loss else 2 if rng.random() < self.repeat else 1
        for _ in range(copies):
            delay = rng.randint(150, 1500) if rng.random() < 0.9 else rng.randint(1500, 25_000)

            def deliver() -> None:
                if open_():
                    self._hash.update(b"%d %s " % (self.now, way.encode()) + data)
                    arrive(wire.decode(data))

            self.at(delay, deliver)

    def send(self, source: str, dest: str, message: Any, kind: str) -> None:
        if type(message) is DigestReport:
            self.saw_digest(source, message)

        def arrive(copy: Any) -> None:
            replica = self.hosts[dest].replica
            if replica is None:
                return
            try:
                replica.receive_peer(source, copy, self.now)
            except SnapshotError:
                self.bites["bad pieces"] += 1
            self.hosts[dest].poke()

        if type(message) in (Chunk, ChunkRequest):
            self.bites["pieces"] += 1
        self.carry(f"{source}>{dest}/{kind}", message, arrive, lambda: (source, dest) not in self.severed)

    def partition(self, side: list[str], one_way: bool = False) -> None:
        """Cut the links between `side` and the rest (with `one_way`: only from `side` outwards)."""
        for a in self.names:
            for b in self.names:
                if (a in side) != (b in side) and (a in side or not one_way):
                    self.severed.add((a, b))

    def heal(self) -> None:
        self.severed.clear()

    # -- checks during a run

    def saw_turn(self, host: Host, before: int) -> None:
        replica = host.replica
        assert replica is not None
        index, chain = replica.state.applied_index, replica.state.chain
        assert index >= before, f"{host.name} went back from {before} to {index}"
        known = self.chains.setdefault(index, chain)
        assert known == chain, f"{host.name} has applied other entries up to {index} than another node"
        sessions, host.sessions = host.sessions, len(replica.state.sessions)
        self.bites["sessions expired"] += host.sessions < sessions and replica.view.role == "leader"
        if replica.view.role != host.role:
            host.role = replica.view.role
            self.bites["leader changes"] += host.role == "leader"

    def saw_digest(self, source: str, report: DigestReport) -> None:
        if source in self.excused:
            return
        known = self.digests.setdefault(report.index, (report.digest, report.chain))
        assert known == (report.digest, report.chain), f"{source} has diverged at {report.index}"
        self.bites["digests"] += 1

    def saw_reply(self, host: Host, message: Any, before: int) -> None:
        """Check that all replies to a command, from any node at any time, give the same index, place, chain value and result."""
        if type(message) is not Outcome or host.name in self.excused:
            return
        for seq, place, result in zip(message.seqs, message.places, message.results, strict=True):
            said = (message.index, place, message.chain, result)
            known = self.outcomes.setdefault((message.session, seq), said)
            assert known == said, f"{message.session}:{seq} was answered with {known}, now with {said}"
            self.bites["retries answered from memory"] += message.index <= before

    # -- a whole run

    def run_story(self, duration: int = 3_000_000) -> CheckResults:
        """Inject faults for `duration`, repair everything, and run all checks. Raises AssertionError with the seed in its
        text."""
        try:
            rng = self.rng("story")
            end = self.now + duration
            while self.now < end:
                self.run(rng.randint(20_000, 300_000))
                self.misfortune(rng)
            self.settle()
            return self.check()
        except AssertionError as error:
            raise AssertionError(f"seed {self.seed}, {self.now} us: {error}") from error

    def misfortune(self, rng: random.Random) -> None:
        """Cause a random fault, or end all partitions. Then give most nodes without power their power back."""
        draw = rng.random()
        names = [name for name in self.names if self.hosts[name].replica is not None]
        leaders = [name for name in names if self.hosts[name].role == "leader"]
        dark = [name for name in self.names if name not in names]
        if draw < 0.4 and names:
            victims = rng.sample(names, rng.randint(1, len(names)))
            if leaders and rng.random() < 0.4:
                victims = leaders
            if rng.random() < 0.7:  # cut between a write and its sync, when data can be lost
                disk = self.hosts[victims[0]].disk
                self.run(20_000, lambda: disk.unsynced_bytes > 0)
            for name in victims:
                self.hosts[name].cut()
        elif draw < 0.6:
            self.partition(rng.sample(self.names, rng.randint(1, len(self.names) - 1)), rng.random() < 0.3)
            if rng.random() < 0.3:
                self.severed.add(("clients", rng.choice(self.names)))
        elif draw < 0.7:
            self.hosts[rng.choice(self.names)].slow = rng.choice((1, 10, 60))
        else:
            self.heal()
        for name in dark:
            if rng.random() < 0.7:
                self.hosts[name].boot()

    def settle(self) -> None:
        """Repair everything. Then check that every client makes progress and that all replicas reach the same state."""
        self.heal()
        self.loss = 0.0
        for host in self.hosts.values():
            host.slow = 1
            if host.replica is None:
                host.boot()
        before = {client.name: client.done for client in self.clients}
        healed = self.now
        assert self.run(
            6 * self.settings.session_ttl, lambda: all(client.done > before[client.name] for client in self.clients)
        ), "no progress after everything was repaired"
        self.bites["recovery, ms"] += (self.now - healed) // 1000
        for client in self.clients:
            client.active = False
        # The log never stops growing, because idle sessions are expired again and again. So wait for a moment at which all
        # replicas are equal.
        assert self.run(2_000_000, self.all_alike), "the replicas do not reach the same state"

    def all_alike(self) -> bool:
        reached = {
            (replica.state.applied_index, replica.core.observe().last_index)
            for host in self.hosts.values()
            if (replica := host.replica) is not None
        }
        (index, last), *others = reached
        return not others and index == last and not any(client.open for client in self.clients)

    def check(self) -> CheckResults:
        replicas = [host.replica for host in self.hosts.values() if host.replica is not None]
        assert len({replica.state.digest() for replica in replicas}) == 1, "the states differ"
        assert not any(replica.quarantined for replica in replicas)
        self._check_tokens(replicas[0])
        checked = self.check_history()
        problems = [finding for finding in checked.findings + checked.replay.findings if not finding.passed]
        assert not problems, problems
        assert checked.replay.acked_updates_lost == 0
        assert checked.replay.acked_updates > 0
        assert checked.audit.passed, checked.audit
        assert checked.audit.agreed_index == replicas[0].state.applied_index
        assert checked.audit.chain == replicas[0].state.chain.hex(), "the archived log differs from the applied one"
        for index, (digest, chain) in self.digests.items():
            assert checked.replay.digests[index] == digest, f"the digest at {index} is not the log's"
            assert checked.replay.chains[index] == chain
        self.bites["stories"] += 1
        self.bites["checked writes"] += checked.replay.acked_updates
        return checked

    def check_history(self) -> CheckResults:
        """Run the checks of `sim.check` on the history and on the segments of all disks."""
        return check_everything(
            self.history,
            {name: Path(name) for name in self.names if name not in self.excused},
            NodeState(KvMachine()),
            fresh_limit_us=self.settings.fresh,
            digests_at=list(self.digests),
            members=len(self.names),
            source=self._read,
        )

    def _check_tokens(self, replica: Replica) -> None:
        """Check that commands take effect exactly once, without using the session code: each token occurs once in the value of
        `LOG_KEY` if its append was acknowledged, and at most once otherwise."""
        (value,) = msgpack.unpackb(replica.state.query(get(LOG_KEY)))
        counts = Counter((value or b"").split(b";"))
        acked = {(o.session, o.seq) for o in self.history if o.op == "write" and o.outcome == "ok" and o.result}
        for name, token in self.tokens.items():
            count = counts.pop(token, 0)
            assert count == 1 if name in acked else count <= 1, f"{token!r} occurs {count} times in the value"
        assert set(counts) <= {b""}, f"nobody wrote {list(counts)[:3]}"

    def _read(self, folder: Path) -> Iterator[Item]:
        for view in read_segments(self.hosts[folder.name].disk):
            for batch in view.batches:
                for record in batch.records:
                    yield view.name, record
            if view.end != "clean":
                yield Damage(view.name, view.end, view.message)


def main(first: int, last: int) -> None:
    """Run the stories of the seeds `first` to `last`. Print the failures, and how often each fault had an effect."""
    bites: Counter[str] = Counter()
    for seed in range(first, last + 1):
        world = World(seed, size=3 if seed % 4 else 5)
        try:
            world.run_story()
        except AssertionError as error:
            print(error)
        bites += world.bites
    for name, count in sorted(bites.items()):
        print(f"{count:9} {name}")


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
