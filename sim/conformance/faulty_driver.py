"""What the simulated clusters of bare cores in tests share: a seeded network, disks that stall and lose unsynced records, power
cuts, and the checks that hold for every protocol. An AssertionError names the rule that was violated.

- All cores hand out the same committed entry at every index, in order.
- A read barrier covers everything that was committed before it was requested.
- After a timeout, the next deadline is in the future.
"""

from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable
from random import Random
from typing import Any

from consensus import wire
from consensus.core import NEVER, Core, EntryKind, SnapshotMeta, entry_payload, entry_position
from sim.virtual.cores import CoreHost, Driver, Input, Write


class FaultyHost[C: Core](CoreHost[C]):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.index = 0
        """Index of the last committed entry that the core has handed out."""
        self.stalled = False
        """Whether the disk accepts writes but finishes none."""
        self.reads: dict[int, int] = {}
        """Read barriers in progress: token -> number of entries that were committed when it was requested."""
        self.digests: list[tuple[int, bytes]] = []
        """(index, digest of the state) to report to the core, as soon as its output is carried out."""

    def boot(self, core: C) -> None:
        super().boot(core)
        self.index = self.snapshot.index if self.snapshot else 0
        self.reads = {}


class FaultyDriver[H: FaultyHost[Any]](Driver[H]):
    """Control it with `run`, `crash` and `boot`. Times are in microseconds. `loss`: share of lost messages."""

    def __init__(self, hosts: Iterable[H], rng: Random, loss: float, start: int = 1_000_000) -> None:
        super().__init__(hosts)
        self.timeline.now = start
        self.names = list(self.hosts)
        self.rng, self.loss = rng, loss
        self.delay_us, self.fsync_us = (100, 3_000), (100, 3_000)
        """Shortest and longest time of a message, and of a write to disk."""
        self.repeats = self.late = 0.0
        """Share of messages that arrive twice, and of those that are delayed by up to 1.5 s."""
        self.arrives: Callable[[str, str, bytes], bool] = lambda source, dest, data: True
        """Whether an encoded message passes the link from its sender to its receiver."""
        self.committed: list[bytes] = []
        self.stats: Counter[str] = Counter()
        """How often each fault had an effect, and other events."""

    @abstractmethod
    def recover(self, host: H) -> Any:
        """Returns the core for a host's next life, recovered from its disk."""

    @abstractmethod
    def fetch(self, host: H, peer: str, meta: SnapshotMeta) -> None:
        """Begin to fetch the snapshot that a core asks for."""

    @abstractmethod
    def apply(self, host: H, entry: bytes, first: bool) -> None:
        """Apply the entry at `host.index`. `first`: no other core has handed it out before."""

    # ------------------------------------------------------------------------------------------------- time and nodes

    def after(self, delay: int, action: Callable[[], None]) -> None:
        self.timeline.after(delay, lambda _: action())

    def run(self, duration: int, until: Callable[[], bool] = lambda: False) -> bool:
        """Advance time by `duration`, or until `until()` is true. Returns whether it became true."""
        for host in self.hosts.values():
            if host.core is not None:
                self.set_alarm(host, self.due(host))  # the test may have called the core itself
        return until() or self.timeline.run_until(self.now + duration, until)

    def step(self) -> None:
        """Run until a core has had its next input."""
        before = self.stats["inputs"]
        assert self.timeline.run_until(NEVER, lambda: self.stats["inputs"] > before), "no node is up and no event is pending"

    def boot(self, name: str) -> None:
        """Start a node that is down, with the contents of its disk."""
        host = self.hosts[name]
        if host.core is None:
            host.boot(self.recover(host))
            self.give(host, "start")

    def crash(self, name: str) -> None:
        """Cut a node's power. A random prefix of the writes in progress survives."""
        host = self.hosts[name]
        if host.core is not None:
            kept = self.rng.randint(0, len(host.writes))
            self.stats.update(crashes=1, lost_batches=len(host.writes) - kept)
            host.crash(kept)

    # ------------------------------------------------------------------------------------------------ disks and network

    def write_us(self) -> int:
        return self.rng.randint(*self.fsync_us)

    def finish_write(self, event: tuple[H, Write]) -> None:
        host, write = event
        if host.stalled and write in host.writes:
            self.timeline.after(5_000, self.finish_write, event)
        else:
            super().finish_write(event)

    def send(self, sender: str, receiver: str, message: Any) -> None:
        data = wire.encode(message)
        if self.rng.random() < self.loss or not self.arrives(sender, receiver, data):
            self.stats["lost"] += 1
            return
        for _ in range(2 if self.rng.random() < self.repeats else 1):
            delay = self.rng.randint(*self.delay_us)
            if self.rng.random() < self.late:
                self.stats["late"] += 1
                delay += self.rng.randint(100_000, 1_500_000)
            self.after(delay, lambda: self.deliver(sender, receiver, data))

    def deliver(self, sender: str, receiver: str, data: bytes) -> None:
        host = self.hosts[receiver]
        if host.core is not None:
            self.give(host, "receive", sender, wire.decode(data))

    # ------------------------------------------------------------------------------------------------ inputs and outputs

    def give(self, host: H, method: Input, *arguments: Any) -> Any:
        self.stats["inputs"] += 1
        answer = self.call(host, method, *arguments, self.now)
        self.carry_out(host)
        digests, host.digests = host.digests, []
        for index, digest in digests:
            self.give(host, "applied", index, digest)
        if method == "timeout":
            assert host.up.deadline > self.now, f"{host.name}: after a timeout, the next deadline is not in the future"
        return answer

    def call(self, host: H, method: Input, *arguments: Any) -> Any:
        """Call a method of a core. Its output is not carried out yet when this returns, so a subclass can check it."""
        return getattr(host.up, method)(*arguments, host.out)

    def request_read(self, host: H, token: int) -> None:
        host.reads[token] = len(self.committed)
        self.give(host, "read", token)

    def serve(self, host: H) -> None:
        out, what = host.out, f"{host.name} at {self.now}"
        for token, index in out.reads:
            assert token in host.reads, f"{what}: an answer to read barrier {token}, which is not in progress"
            floor = host.reads.pop(token)
            assert index >= floor, f"{what}: read barrier at index {index}, but {floor} entries were committed before its request"
            self.stats["reads"] += 1
        for token, refusal in out.refused_reads:
            assert token in host.reads, f"{what}: a refusal of read barrier {token}, which is not in progress"
            assert refusal.reason, f"{what}: a refusal without a reason"
            del host.reads[token]
            self.stats["refused_reads"] += 1
        if out.install is not None:
            self.fetch(host, *out.install)
        elif out.lender is not None and (newest := self.hosts[out.lender].snapshot) is not None:
            self.fetch(host, out.lender, newest)
        for entry in out.committed:
            index = entry_position(entry)[0]
            assert index == host.index + 1, f"{what}: entry {index} is handed out after entry {host.index}"
            host.index = index
            first = index > len(self.committed)
            if first:
                assert index == len(self.committed) + 1, f"{what}: entry {index} is committed before the one in front of it"
                self.committed.append(entry)
            assert self.committed[index - 1] == entry, f"{what}: entry {index} differs from the one that was committed first"
            self.apply(host, entry, first)

    def payloads(self) -> list[bytes]:
        """Returns the payloads of the committed entries, without the protocol's own entries."""
        return [entry_payload(entry) for entry in self.committed if entry_position(entry)[2] == EntryKind.BLOCK]

    def explain(self) -> str:
        """Describes the state of every node, for error messages."""
        return "; ".join(f"{h.name} handed out {h.index}, {h.core.observe() if h.core else 'down'}" for h in self.hosts.values())
