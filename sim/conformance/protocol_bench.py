"""A simulated cluster of protocol cores, for the conformance tests of `consensus.core.Core`. It works with any protocol. It has a
seeded network and disks that lose unsynced records, and it checks the rules of `consensus.core` after every input. An
AssertionError names the violated rule, the node and the input.

Some of the rules are in `faulty_driver`. The bench uses only
the public interface of a core: `Out`, `deadline`, `observe()` and `state_records()`.
"""

import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

from consensus import wire
from consensus.core import Core, CoreAbilities, CoreView, EntryKind, NodeId, Out, Record, Refusal, SnapshotMeta, entry_position
from consensus.sendable import Unsendable, check_message
from node.replica.output_check import ProtocolError, check_pairs, check_records
from sim.conformance.faulty_driver import FaultyDriver, FaultyHost
from sim.virtual.cores import Input

type Make = Callable[[NodeId, Sequence[NodeId], Random], Core]

LEADERLESS = "replica"
"""The role of nodes in a protocol without a leader. All of them accept requests."""


def show(out: Out, deadline: int) -> tuple[Any, ...]:
    """Returns everything that a core requests, as a value that does not change when the core reuses `out`."""
    messages = [[(dest, wire.encode(message)) for dest, message in box] for box in (out.now, out.wait)]
    refused = [(token, repr(refusal)) for token, refusal in out.refused_reads]
    asked = (list(out.committed), list(out.reads), refused, out.install, out.changed)
    return (list(out.records), out.ticket, messages, *asked, deadline)


def check_formats(out: Out, what: str) -> None:
    """Check that the wire format can carry the messages, and the journal the records."""
    messages = [*out.now, *out.wait]
    try:
        check_records(out.records, "`out.records`")
        check_pairs(messages)
        for _, message in messages:
            check_message(message)
            again = wire.decode(wire.encode(message))
            assert again == message, f"{what}: {message} comes out of the wire format as {again}"
    except (ProtocolError, Unsendable) as error:
        raise AssertionError(f"{what}: {error}") from None


def durable_state(view: CoreView) -> tuple[Any, ...]:
    """Returns the state that a node must not lose after it has sent a message that depends on it."""
    if "voted_round" in view.facts:
        # After a restart, a node can learn its round and the log from messages that others have signed. It cannot learn from them
        # what it has signed itself.
        return tuple(view.facts[name] for name in ("voted_round", "timeout_round", "proposed_round"))
    if view.role == LEADERLESS:
        return ()  # its promises are about single entries, which a view does not show, and its log may have gaps
    return view.term, view.voted_for, view.last_index


@dataclass
class Life:
    """All inputs and outputs of a core from one `recover` to the next."""

    node: str
    number: int
    records: list[Record]
    snapshot: SnapshotMeta | None
    inputs: list[tuple[str, tuple[Any, ...]]] = field(default_factory=list)
    outputs: list[tuple[Any, ...]] = field(default_factory=list)


class Node(FaultyHost[Core]):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.resigned = False
        self.recording = Life(name, 0, [], None)


def check_early_timeout(node: Node, now: int) -> None:
    """Check that neither `observe()` nor a timeout before the deadline has an effect."""
    core = node.up
    deadline, seen, state = core.deadline, core.observe(), core.state_records()
    assert core.observe() == seen, f"{node.name}: observe() changes what it shows"
    out, nothing = Out(), Out()
    out.ticket = nothing.ticket = node.out.ticket
    core.timeout(now, out)
    early = f"{node.name}: timeout at {now}, before its deadline {deadline}, is not without effect"
    assert show(out, core.deadline) == show(nothing, deadline), early
    after = replace(core.observe(), storage_stalled=seen.storage_stalled)  # it depends only on the time
    assert (after, core.state_records()) == (seen, state), early


class Bench(FaultyDriver[Node]):
    """The simulated cluster. Tests control it with `run`, `crash`, `boot`, `propose`, `read` and so on."""

    def __init__(self, make: Make, size: int = 3, seed: int = 0, loss: float = 0.0) -> None:
        super().__init__((Node(f"n{number}") for number in range(1, size + 1)), Random(f"bench/{seed}"), loss)
        self.make, self.seed = make, seed
        self.leaders: dict[int, str] = {}
        self.refused: list[bytes] = []
        self.recovery_check_every = 1
        self.accepted: list[bytes] = []
        """Payloads that were accepted, for protocols in which all nodes accept requests."""
        self.lives: list[Life] = []
        """The inputs and outputs of every core, from each start of a node to its next one."""
        self.delay_us, self.fsync_us = (100, 5_000), (100, 8_000)
        self._inputs = itertools.count()
        self._recovery_checks = itertools.count()
        for name in self.names:
            self.boot(name)
        view = self.hosts[self.names[0]].up.observe()
        self.leaderless = view.role == LEADERLESS
        # In a protocol without a leader all nodes sign messages all the time. Checking after each of them what a restart would
        # recover is too slow, so only one in twelve is checked.
        self.recovery_check_every = 12 if self.leaderless else 1

    def recover(self, node: Node) -> Core:
        node.resigned = False
        node.recording = Life(node.name, node.life + 1, list(node.disk), node.snapshot)
        self.lives.append(node.recording)
        return self.fresh(node.recording)

    def fresh(self, life: Life) -> Core:
        """Returns a new core that has recovered from the records and the snapshot with which `life` began."""
        core = self.make(life.node, self.names, Random(f"{self.seed}/{life.node}/{life.number}"))
        core.recover(life.records, life.snapshot)
        return core

    # ------------------------------------------------------------------------------------------------------- inputs

    def call(self, node: Node, method: Input, *args: Any) -> Any:
        """Pass one input to a core, and then check all rules that can be checked."""
        core, out = node.up, node.out
        assert out.ticket >= node.synced
        ticket, before = out.ticket, core.observe()
        if method != "timeout" and self.now < core.deadline and next(self._inputs) % 5 == 0:
            check_early_timeout(node, self.now)
        # Store the message as bytes, because the core may change the lists in it.
        kept = (args[0], wire.encode(args[1]), args[2]) if method == "receive" else args
        node.recording.inputs.append((method, kept))
        answer = super().call(node, method, *args)
        what = f"{node.name}, {method} at {self.now}"
        check_formats(out, what)
        node.recording.outputs.append(show(out, core.deadline))
        assert bool(out.records) == (out.ticket > ticket), (
            f"{what}: the ticket must grow exactly if there are records: {len(out.records)} records, {ticket} became {out.ticket}"
        )
        self._view(node, before, what)
        self._messages(node, what)
        return answer

    def _view(self, node: Node, before: CoreView, what: str) -> None:
        view = node.up.observe()
        assert view == node.up.observe(), f"{what}: observe() changes what it shows"
        assert (view.node, tuple(view.members)) == (node.name, tuple(self.names)), f"{what}: {view}"
        assert view.term >= before.term, f"{what}: the term falls from {before.term} to {view.term}"
        assert view.commit_index >= before.commit_index, f"{what}: the commit index falls"
        assert view.durable_index <= view.last_index, f"{what}: durable {view.durable_index}, last {view.last_index}"
        # No disk is set back here. The core would repair this, but it has acknowledged an entry that was not durable.
        assert not view.rolled_back_from, f"{what}: rule 2: it has forgotten entry {view.rolled_back_from}"
        if view.role == "leader":
            assert not node.resigned, f"{what}: it leads although it has resigned"
            other = self.leaders.setdefault(view.term, node.name)
            assert other == node.name, f"{what}: {other} and {node.name} both lead term {view.term}"

    def _messages(self, node: Node, what: str) -> None:
        out = node.out
        for dest, _ in (*out.now, *out.wait):
            assert dest in self.names, f"{what}: a message to {dest}, which is not a member"
            assert dest != node.name, f"{what}: a message to itself"
        if out.wait and next(self._recovery_checks) % self.recovery_check_every == 0:
            # Rules 1 and 2: messages in `out.wait` leave when all records so far are durable. A restart from these records must
            # recover everything that the messages promise.
            unsynced = [*write.records for write in node.writes]
            found = self._recovered(node, [*node.disk, *unsynced, *out.records])
            now = node.up.observe()
            assert durable_state(found) == durable_state(now), (
                f"{what}: a restart after sending {out.wait[0][1]} would recover {durable_state(found)}, not {durable_state(now)}"
            )

    def _recovered(self, node: Node, records: list[Record]) -> CoreView:
        core = self.make(node.name, self.names, Random(0))
        try:
            core.recover(records, node.snapshot)
        except ValueError as error:
            raise AssertionError(f"{node.name}: a core cannot recover from its own records: {error}") from error
        return core.observe()

    def serve(self, node: Node) -> None:
        super().serve(node)
        if node.out.committed and next(self._recovery_checks) % self.recovery_check_every == 0:
            held = self._recovered(node, node.disk).last_index
            assert held >= node.index, (
                f"{node.name} at {self.now}: entry {node.index} is handed out but not durable (rule 3): a restart would recover "
                f"{held} entries"
            )

    def apply(self, node: Node, entry: bytes, first: bool) -> None:
        if entry_position(entry)[2] in (EntryKind.DIGEST, EntryKind.CHECKPOINT):
            # The digest may depend on the index alone, because every replica has the same state there.
            node.digests.append((node.index, node.index.to_bytes(32, "big")))

    def fetch(self, node: Node, peer: str, meta: SnapshotMeta) -> None:
        life = node.life
        self.after(self.rng.randint(1_000, 60_000), lambda: self._install(node, life, meta))

    # -------------------------------------------------------------------------------------------------------- requests

    def leader(self) -> Node | None:
        """Returns the leader of the highest term. In a protocol without a leader, returns a node that accepts requests."""
        leading = [
            node
            for node in self.hosts.values()
            if node.core is not None and (node.core.observe().role == "leader" or (self.leaderless and not node.resigned))
        ]
        return max(leading, key=lambda node: node.up.observe().term, default=None)

    def propose(self, node: Node, *payloads: bytes) -> Refusal | None:
        """Propose entries to a node. Returns None or the refusal. A refused proposal must not change the log."""
        view = node.up.observe()
        before = view.last_index
        asked = [(int(EntryKind.BLOCK), payload) for payload in payloads]
        refusal: Refusal | None = self.give(node, "propose", asked)
        if refusal is None and self.leaderless:
            self.accepted += payloads
        elif refusal is None:
            assert node.up.observe().last_index == before + len(payloads), f"{node.name} accepts without appending"
        else:
            assert refusal.reason, f"{node.name} refuses without a reason"
            assert node.up.observe().last_index == before, f"{node.name} refuses entries but appends them"
            self.refused += payloads
        return refusal

    def read(self, node: Node, token: int) -> None:
        """Request a read barrier from a node."""
        self.request_read(node, token)

    def resign(self, node: Node) -> None:
        """Tell a node not to lead any more until it is restarted."""
        node.resigned = True
        self.give(node, "resign")

    def snapshot(self, name: str) -> None:
        """Take a snapshot of a node, and replace its journal by the core's state records."""
        node = self.hosts[name]
        if not self._written(node):
            return
        index = self._snapshot_index(node)
        if index <= (node.snapshot.index if node.snapshot is not None else 0):
            return
        term = entry_position(self.committed[index - 1])[1]
        meta = SnapshotMeta(index, term, bytes(32), tuple(self.names), bytes(32), 0)
        node.snapshot = meta
        self.give(node, "snapshot_taken", meta)
        if not self._written(node):
            return
        before = durable_state(node.up.observe())
        node.disk = list(node.up.state_records())
        assert durable_state(self._recovered(node, node.disk)) == before, (
            f"{name}: a core cannot recover the state from state_records"
        )

    def _written(self, node: Node) -> bool:
        """Returns whether a node is up and has no unfinished writes. Nodes that write all the time get up to 100 ms to finish."""
        if self.leaderless and node.core is not None and not node.stalled:
            self.run(100_000, lambda: not node.writes)
        return node.core is not None and not node.writes and not node.out.records

    def _snapshot_index(self, node: Node) -> int:
        """Returns the index at which a node may take a snapshot: its current position or, if the protocol requires it, the last
        checkpoint entry."""
        index = node.index
        if CoreAbilities(node.up).snapshots_at_checkpoints:
            while index and entry_position(self.committed[index - 1])[2] != EntryKind.CHECKPOINT:
                index -= 1
        return index

    def _install(self, node: Node, life: int, meta: SnapshotMeta) -> None:
        if node.core is None or node.life != life or meta.index <= node.index:
            return
        node.snapshot = meta
        node.index = meta.index
        self.stats["installed"] += 1
        self.give(node, "snapshot_installed", meta)

    # --------------------------------------------------------------------------------------------------------- final checks

    def settle(self, timeout: int = 30_000_000) -> None:
        """Start all nodes and end all faults. Then check that a new entry is committed and that every node receives all
        entries."""
        self.loss = self.repeats = 0.0
        for node in self.hosts.values():
            node.stalled = False
            self.boot(node.name)
        mark, asked = b"settle/%d/" % len(self.lives), 0

        def done() -> bool:
            nonlocal asked
            there = any(payload.startswith(mark) for payload in self.payloads()[-50:])
            if self.now >= asked and not there:
                leader = self.leader()
                if leader is not None and not leader.resigned:
                    asked = self.now + 500_000
                    self.propose(leader, mark + b"%d" % self.now)
            return there and all(node.index == len(self.committed) for node in self.hosts.values())

        assert self.run(timeout, done), f"no progress in {timeout / 1e6:g} s without any faults: {self.explain()}"
        assert not set(self.refused) & set(self.payloads()), "a refused entry was committed"

    def replay(self) -> None:
        """Give the inputs of every life to a new core, and check that its outputs are the same."""
        for life in self.lives:
            core, out = self.fresh(life), Out()
            for number, ((method, args), said) in enumerate(zip(life.inputs, life.outputs, strict=True)):
                if method == "receive":
                    args = (args[0], wire.decode(args[1]), args[2])
                getattr(core, method)(*args, out)
                assert show(out, core.deadline) == said, (
                    f"{life.node}, life {life.number}: input {number}, {method}, gives another output when it is repeated"
                )
                out.clear()


def storm(bench: Bench, rounds: int) -> None:
    """Run the cluster with random crashes, restarts, disk stalls, snapshots, proposals and reads, and with lost and repeated
    messages."""
    rng = bench.rng
    bench.loss, bench.repeats = rng.choice((0.0, 0.05, 0.2)), rng.choice((0.0, 0.2))
    bench.delay_us = (100, rng.choice((2_000, 30_000)))
    for number in range(rounds // 2 if bench.leaderless else rounds):
        bench.run(rng.choice((500, 5_000, 50_000, 300_000)))
        node = bench.hosts[rng.choice(bench.names)]
        draw = rng.random()
        if node.core is None:
            bench.boot(node.name)
        elif draw < 0.12:
            bench.crash(node.name)
        elif draw < 0.2:
            node.stalled = not node.stalled
        elif draw < 0.35:
            bench.snapshot(node.name)
        elif draw < 0.45:
            bench.read(node, number)
        else:
            who = bench.leader() or node
            bench.propose(who if rng.random() < 0.8 else node, *(b"%d/%d" % (number, k) for k in range(rng.randint(1, 3))))
