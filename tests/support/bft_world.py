"""A simulated cluster of BFT cores without replicas: a seeded network, journals of which a power cut keeps a prefix, snapshots at
checkpoints, state transfer, partitions, repeated messages, and messages that arrive after the receiver has restarted.

Besides the rules of `faulty_driver`, it checks that cores hand out only entries that are durable on their node, and that what
nodes sign follows the rules of `signed_statements`.
"""

from collections.abc import Callable
from hashlib import sha256
from random import Random
from typing import Any

from signed_statements import SignedStatements

from consensus import wire
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Proposal, Timeout, Vote
from consensus.bft.timing import Timing
from consensus.core import EntryKind, Refusal, SnapshotMeta, entry_position
from sim.conformance.faulty_driver import FaultyDriver, FaultyHost
from sim.faults.byzantine.keys import Notary

QUICK = Timing(
    round=60_000, idle=20_000, backoff_most=500_000, resend=40_000, mark_heights=4, snapshot_bytes=2_500, turns=4, exile=12
)
"""Small limits, so that checkpoints, snapshots, exclusions from the leader schedule, and backoffs happen within seconds."""


class Host(FaultyHost[BftCore]):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.snapshots: dict[int, SnapshotMeta] = {}
        self.chain = bytes(32)
        """A hash of all applied entries."""
        self.installing = 0
        """Index of the last snapshot that the node has begun to fetch."""

    def boot(self, core: BftCore) -> None:
        super().boot(core)
        self.chain = self.snapshot.chain if self.snapshot else bytes(32)
        self.installing = 0


class BftWorld(FaultyDriver[Host]):
    """`make`: creates the cores."""

    def __init__(
        self,
        seed: int = 0,
        size: int = 4,
        timing: Timing = QUICK,
        committee: Committee | None = None,
        loss: float = 0.0,
        make: Callable[..., BftCore] = BftCore,
    ) -> None:
        super().__init__((Host(f"n{number}") for number in range(1, size + 1)), Random(f"bft world/{seed}"), loss)
        self.seed, self.timing, self.make = seed, timing, make
        self.committee = committee or Committee.usual("world", 1, self.names)
        self.notary = Notary(tuple(self.names))
        self.statements = SignedStatements(self.committee, self.notary.keyring(self.names[0]))
        self.chains: list[bytes] = [bytes(32)]
        for name in self.names:
            self.boot(name)

    def fresh(self, name: str, life: int) -> BftCore:
        """Returns a new core for a node. Its random numbers depend on `life`."""
        rng = Random(f"{self.seed}/{name}/{life}")
        return self.make(name, self.committee, self.notary.keyring(name), rng, self.timing)

    def recover(self, host: Host) -> BftCore:
        core = self.fresh(host.name, host.life + 1)
        core.recover(host.disk, host.snapshot)
        return core

    def propose(self, name: str, *payloads: bytes) -> Refusal | None:
        refusal: Refusal | None = self.give(self.hosts[name], "propose", [(int(EntryKind.BLOCK), one) for one in payloads])
        return refusal

    def read(self, name: str, token: int) -> None:
        self.request_read(self.hosts[name], token)

    def carry_out(self, host: Host) -> None:
        for _, message in host.out.now:
            assert type(message) not in (Vote, Timeout, Proposal), f"{host.name} sends {message} without waiting for its disk"
        super().carry_out(host)

    def send(self, sender: str, receiver: str, message: Any) -> None:
        # Check messages when they are sent, not when the core creates them: a message that never left its node binds it to
        # nothing.
        self.statements.check(sender, wire.decode(wire.encode(message)))
        super().send(sender, receiver, message)

    # ------------------------------------------------------------------------------------------------- the replica's part

    def apply(self, host: Host, entry: bytes, first: bool) -> None:
        index, term, kind = entry_position(entry)
        host.chain = sha256(host.chain + entry).digest()
        if first:
            self.chains.append(host.chain)
            if index % 8 == 0:
                self._check_durable(host)
        if kind == EntryKind.DIGEST or kind == EntryKind.CHECKPOINT:
            host.digests.append((index, sha256(b"state" + host.chain).digest()))
        if kind == EntryKind.CHECKPOINT:
            root = sha256(b"root" + host.chain).digest()
            meta = SnapshotMeta(index, term, host.chain, tuple(self.names), root, 100)
            life = host.life
            self.after(self.rng.randint(100, 20_000), lambda: self._snapshot(host, life, meta))

    def _check_durable(self, host: Host) -> None:
        """Check rule 3: entries that are handed out are durable on this node."""
        again = self.fresh(host.name, 0)
        again.recover(host.disk, host.snapshot)
        held = again.observe().last_index
        assert held >= host.index, f"{host.name}: {host.index} is handed out, but its disk has only {held} entries"

    def _snapshot(self, host: Host, life: int, meta: SnapshotMeta) -> None:
        if host.core is None or host.life != life or (host.snapshot and host.snapshot.index >= meta.index):
            return
        host.snapshot = host.snapshots[meta.index] = meta
        self.stats["snapshot"] += 1
        self.give(host, "snapshot_taken", meta)
        self._rotate(host)

    def _rotate(self, host: Host) -> None:
        """Replace the journal by the core's state records, after all writes that are in progress."""
        self.write(host, host.up.state_records(), replaces=True)

    def fetch(self, host: Host, peer: str, meta: SnapshotMeta) -> None:
        """Fetch a snapshot, if the peer still has it."""
        assert peer != host.name
        assert meta.index > host.index, f"{host.name} is at {host.index} and wants a snapshot of {meta.index}"
        life, theirs = host.life, self.hosts[peer].snapshots.get(meta.index)
        if theirs is None or host.installing >= meta.index:
            self.stats["fetch again"] += 1
            return
        assert meta == theirs, f"{host.name} asks for another snapshot of {meta.index} than there is"
        host.installing = meta.index

        def done() -> None:
            if host.core is None or host.life != life or host.index >= meta.index:
                return
            host.snapshot = host.snapshots[meta.index] = meta
            self.after(self.rng.choice((0, 30_000)), restore)

        def restore() -> None:
            if host.core is None or host.life != life:
                return
            if host.index >= meta.index:
                self.give(host, "snapshot_taken", meta)
            else:
                host.index, host.chain = meta.index, meta.chain
                assert self.chains[meta.index] == meta.chain
                self.stats["installed"] += 1
                self.give(host, "snapshot_installed", meta)
            self._rotate(host)

        self.after(self.rng.randint(1_000, 100_000), done)

    # ------------------------------------------------------------------------------------------------- final checks, faults

    def settle(self, timeout: int = 20_000_000, without: tuple[str, ...] = ()) -> None:
        """Start all nodes and end all faults. Then check that every node can commit a new entry and that all nodes receive all
        entries. `without`: nodes that stay disconnected."""
        self.loss = self.repeats = self.late = 0.0
        self.arrives = lambda source, dest, message: source not in without and dest not in without
        there = [name for name in self.names if name not in without]
        for name in there:
            self.hosts[name].stalled = False
            self.boot(name)
        marks = {b"settle/%d/%s" % (self.now, name.encode()): name for name in there}
        asked = 0

        def done() -> bool:
            nonlocal asked
            if self.now >= asked:
                # A node that installs a snapshot forgets the payloads that wait. Propose them again, as a client would.
                asked = self.now + 1_000_000
                payloads = set(self.payloads())
                for mark, name in marks.items():
                    if mark not in payloads:
                        self.propose(name, mark)
            alike = all(self.hosts[name].index == len(self.committed) for name in there)
            return alike and marks.keys() <= set(self.payloads())

        assert self.run(timeout, done), f"no progress in {timeout / 1e6:g} s: {self.explain()}"

    def storm(self, rounds: int) -> None:
        """Cause random events, `rounds` in total: crashes, power cuts of all nodes, partitions, disk stalls, proposals and
        reads."""
        rng = self.rng
        self.loss, self.repeats = rng.choice((0.0, 0.02, 0.15)), rng.choice((0.0, 0.1))
        self.late = rng.choice((0.0, 0.02))
        self.delay_us = (100, rng.choice((2_000, 20_000)))
        for number in range(rounds):
            self.run(rng.choice((500, 5_000, 30_000, 150_000)))
            draw = rng.random()
            name = rng.choice(self.names)
            host = self.hosts[name]
            if draw < 0.45 and host.core is not None:
                self.propose(name, *(b"%d/%d/" % (number, k) + bytes(rng.randrange(60)) for k in range(rng.randint(1, 3))))
            elif draw < 0.55 and host.core is not None and number not in host.reads:
                self.read(name, number)
            elif draw < 0.65:
                self.crash(name)
            elif draw < 0.8:
                self.boot(name)
            elif draw < 0.85:
                host.stalled = not host.stalled
            elif draw < 0.93:
                self._cut(rng.choice(("none", "one", "halves", "one-way")))
            elif draw < 0.96:
                self.stats["blackout"] += 1
                for each in self.names:
                    self.crash(each)
                self.run(rng.choice((0, 10_000)))
                for each in self.names:
                    self.boot(each)

    def _cut(self, shape: str) -> None:
        rng = self.rng
        apart = set(rng.sample(self.names, 1 if shape == "one" else len(self.names) // 2))
        if shape == "none":
            self.arrives = lambda source, dest, message: True
        elif shape == "one-way":
            self.arrives = lambda source, dest, message: source not in apart
        else:
            self.arrives = lambda source, dest, message: (source in apart) == (dest in apart)
        self.stats[f"cut {shape}"] += 1
