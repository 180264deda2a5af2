"""A simulated cluster of protocol cores, for the conformance tests of `consensus.core.Core`. It works with any protocol. It has a
seeded network and disks that lose unsynced records, and it checks the rules of `consensus.core` after every input. An
AssertionError names the violated rule, the node and the input.

The bench does the work of a replica: it delays messages until records are durable, writes the journal and takes snapshots. It
uses only the public interface of a core: `Out`, `deadline`, `observe()` and `state_records()`.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from protocol_node import LEADERLESS, Life, Node, check_early_timeout, show, stand

from consensus import wire
from consensus.core import (
    Core,
    CoreAbilities,
    CoreView,
    EntryKind,
    NodeId,
    Out,
    Record,
    Refusal,
    SnapshotMeta,
    entry_payload,
    entry_position,
)

Make = Callable[[NodeId, Sequence[NodeId], Random], Core]


class Bench:
    """The simulated cluster. Tests control it with `run`, `crash`, `boot`, `propose`, `read` and so on. Times are in
    microseconds."""

    def __init__(self, make: Make, size: int = 3, seed: int = 0, loss: float = 0.0) -> None:
        self.make, self.seed, self.loss = make, seed, loss
        self.rng = Random(f"bench/{seed}")
        self.now = 1_000_000
        self.names = [f"n{number}" for number in range(1, size + 1)]
        self.nodes = {name: Node(name) for name in self.names}
        self.committed: list[bytes] = []
        self.leaders: dict[int, str] = {}
        self.refused: list[bytes] = []
        self.recovery_check_every = 1
        self.accepted: list[bytes] = []
        """Payloads that were accepted, for protocols in which all nodes accept requests."""
        self.lives: list[Life] = []
        """The inputs and outputs of every core, from each start of a node to its next one."""
        self.answered = 0
        """Number of completed read barriers."""
        self.installed = 0
        self.sync_us = (100, 8_000)
        self.delay_us = (100, 5_000)
        self.repeats = 0.0
        """Share of the messages that are sent twice."""
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._count = itertools.count()
        self._inputs = itertools.count()
        self._recovery_checks = itertools.count()
        for name in self.names:
            self.boot(name)
        view = self.nodes[self.names[0]].up.observe()
        self.leaderless = view.role == LEADERLESS
        # In a protocol without a leader all nodes sign messages all the time. Checking after each of them what a restart would
        # recover is too slow, so only one in twelve is checked.
        self.recovery_check_every = 12 if self.leaderless else 1

    # ------------------------------------------------------------------------------------------------ time and nodes

    def _after(self, delay: int, action: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + delay, next(self._count), action))

    def step(self) -> None:
        """Process the next event or timeout."""
        late = min(
            (node for node in self.nodes.values() if node.core is not None), key=lambda node: node.up.deadline, default=None
        )
        due = late.up.deadline if late is not None else 1 << 62
        if self._events and self._events[0][0] <= due:
            self.now, _, action = heapq.heappop(self._events)
            action()
            return
        assert late is not None, "no node is up and no event is pending"
        self.now = max(self.now, due)
        self.give(late, "timeout", self.now)
        assert late.up.deadline > self.now, f"{late.name}: after a timeout, the next deadline is not in the future"

    def run(self, duration: int, until: Callable[[], bool] = lambda: False) -> bool:
        """Advance time by `duration`, or until `until()` is true. Returns whether it became true."""
        end = self.now + duration
        while not until():
            upcoming = [node.up.deadline for node in self.nodes.values() if node.core is not None]
            upcoming += [self._events[0][0]] if self._events else []
            if min(upcoming, default=1 << 62) > end:
                self.now = end
                return until()
            self.step()
        return True

    def boot(self, name: str) -> None:
        """Start a node that is down, with the contents of its disk."""
        node = self.nodes[name]
        if node.core is not None:
            return
        node.number += 1
        node.life = Life(name, node.number, list(node.disk), node.snapshot)
        self.lives.append(node.life)
        node.core = self.fresh(node.life)
        node.out, node.synced, node.waiting, node.resigned = Out(), 0, {}, False
        node.handed_out = node.snapshot.index if node.snapshot else 0
        self.give(node, "start", self.now)

    def fresh(self, life: Life) -> Core:
        """Returns a new core that has recovered from the records and the snapshot with which `life` began."""
        core = self.make(life.node, self.names, Random(f"{self.seed}/{life.node}/{life.number}"))
        core.recover(life.records, life.snapshot)
        return core

    def crash(self, name: str) -> None:
        """Cut a node's power. A random prefix of the batches that are being written survives."""
        node = self.nodes[name]
        if node.core is None:
            return
        keep = self.rng.randint(0, len(node.flying))
        for _, batch in list(node.flying)[:keep]:
            node.disk += batch
        node.flying.clear()
        node.gate.clear()
        node.core = None

    # ------------------------------------------------------------------------------------------------------- inputs

    def give(self, node: Node, method: str, *args: Any) -> Any:
        """Pass one input to a core, and then check all rules that can be checked."""
        core, out = node.up, node.out
        assert out.ticket >= node.synced
        ticket, before = out.ticket, core.observe()
        if method != "timeout" and self.now < core.deadline and next(self._inputs) % 5 == 0:
            check_early_timeout(node, self.now)
        # Store the message as bytes, because the core may change the lists in it.
        kept = (args[0], wire.encode(args[1]), args[2]) if method == "receive" else args
        node.life.inputs.append((method, kept))
        answer = getattr(core, method)(*args, out)
        node.life.outputs.append(show(out, core.deadline))
        what = f"{node.name}, {method} at {self.now}"
        assert bool(out.records) == (out.ticket > ticket), (
            f"{what}: the ticket must grow exactly if there are records: {len(out.records)} records, {ticket} became {out.ticket}"
        )
        self._view(node, before, what)
        self._messages(node, what)
        self._drain(node, what)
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
        for dest, message in (*out.now, *out.wait):
            assert dest in self.names, f"{what}: a message to {dest}, which is not a member"
            assert dest != node.name, f"{what}: a message to itself"
            again = wire.decode(wire.encode(message))
            assert again == message, f"{what}: {message} comes out of the wire format as {again}"
        if out.wait and next(self._recovery_checks) % self.recovery_check_every == 0:
            # Rules 1 and 2: messages in `out.wait` leave when all records so far are durable. A restart from these records must
            # recover everything that the messages promise.
            found = self._recovered(node, [*node.disk, *node.unsynced(), *out.records])
            now = node.up.observe()
            assert stand(found) == stand(now), (
                f"{what}: a restart after sending {out.wait[0][1]} would recover {stand(found)}, not {stand(now)}"
            )

    def _recovered(self, node: Node, records: list[Record]) -> CoreView:
        core = self.make(node.name, self.names, Random(0))
        try:
            core.recover(records, node.snapshot)
        except ValueError as error:
            raise AssertionError(f"{node.name}: a core cannot recover from its own records: {error}") from error
        return core.observe()

    def _drain(self, node: Node, what: str) -> None:
        """Do what a replica does with the output of a core."""
        out = node.out
        for dest, message in out.now:
            self._send(node.name, dest, wire.encode(message))
        for dest, message in out.wait:
            if out.ticket > node.synced:
                node.gate.append((out.ticket, dest, wire.encode(message)))
            else:
                self._send(node.name, dest, wire.encode(message))
        if out.records:
            node.flying.append((out.ticket, list(out.records)))
            self._sync(node, out.ticket, node.number)
        if out.committed:
            self._handed_out(node, what)
        for token, index in out.reads:
            assert token in node.waiting, f"{what}: an answer to read barrier {token}, which is not in progress"
            floor = node.waiting.pop(token)
            assert index >= floor, f"{what}: read barrier at index {index}, but {floor} entries were committed before its request"
            self.answered += 1
        for token, refusal in out.refused_reads:
            assert token in node.waiting, f"{what}: a refusal of read barrier {token}, which is not in progress"
            assert refusal.reason, f"{what}: a refusal without a reason"
            del node.waiting[token]
        if out.install is not None and out.install[1].index > node.handed_out:
            meta, number = out.install[1], node.number
            self._after(self.rng.randint(1_000, 60_000), lambda: self._install(node, number, meta))
        out.clear()
        marks, node.marks = node.marks, []
        for index in marks:
            # The digest may depend on the index alone, because every replica has the same state there.
            self.give(node, "applied", index, index.to_bytes(32, "big"), self.now)

    def _handed_out(self, node: Node, what: str) -> None:
        for entry in node.out.committed:
            index, _, kind = entry_position(entry)
            if kind in (EntryKind.DIGEST, EntryKind.CHECKPOINT):
                node.marks.append(index)
            assert index == node.handed_out + 1, f"{what}: entry {index} is handed out after entry {node.handed_out}"
            node.handed_out = index
            if index <= len(self.committed):
                assert self.committed[index - 1] == entry, f"{what}: entry {index} differs from the one that was committed first"
            else:
                assert index == len(self.committed) + 1, f"{what}: entry {index} is committed before the one in front of it"
                self.committed.append(entry)
        if next(self._recovery_checks) % self.recovery_check_every:
            return
        held = self._recovered(node, node.disk).last_index
        assert held >= node.handed_out, (
            f"{what}: entry {node.handed_out} is handed out but not durable (rule 3): a restart would recover {held} entries"
        )

    def _sync(self, node: Node, ticket: int, number: int) -> None:
        def done() -> None:
            if node.number != number or node.core is None or node.synced >= ticket:
                return
            if node.stalled:
                self._after(5_000, done)
                return
            while node.flying and node.flying[0][0] <= ticket:
                node.disk += node.flying.popleft()[1]
            node.synced = ticket
            while node.gate and node.gate[0][0] <= ticket:
                _, dest, data = node.gate.popleft()
                self._send(node.name, dest, data)
            self.give(node, "persisted", ticket, self.now)

        self._after(self.rng.randint(*self.sync_us), done)

    def _send(self, source: str, dest: str, data: bytes) -> None:
        if self.rng.random() < self.loss:
            return
        for _ in range(2 if self.rng.random() < self.repeats else 1):
            self._after(self.rng.randint(*self.delay_us), lambda: self._deliver(source, dest, data))

    def _deliver(self, source: str, dest: str, data: bytes) -> None:
        node = self.nodes[dest]
        if node.core is not None:
            self.give(node, "receive", source, wire.decode(data), self.now)

    # -------------------------------------------------------------------------------------------------------- requests

    def leader(self) -> Node | None:
        """Returns the leader of the highest term. In a protocol without a leader, returns a node that accepts requests."""
        leading = [
            node
            for node in self.nodes.values()
            if node.core is not None and (node.core.observe().role == "leader" or (self.leaderless and not node.resigned))
        ]
        return max(leading, key=lambda node: node.up.observe().term, default=None)

    def propose(self, node: Node, *payloads: bytes) -> Refusal | None:
        """Propose entries to a node. Returns None or the refusal. A refused proposal must not change the log."""
        view = node.up.observe()
        before = view.last_index
        asked = [(int(EntryKind.BLOCK), payload) for payload in payloads]
        refusal: Refusal | None = self.give(node, "propose", asked, self.now)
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
        node.waiting[token] = len(self.committed)
        self.give(node, "read", token, self.now)

    def resign(self, node: Node) -> None:
        """Tell a node not to lead any more until it is restarted."""
        node.resigned = True
        self.give(node, "resign", self.now)

    def snapshot(self, name: str) -> None:
        """Take a snapshot of a node, and replace its journal by the core's state records."""
        node = self.nodes[name]
        if not self._written(node):
            return
        index = self._snapshot_index(node)
        if index <= (node.snapshot.index if node.snapshot is not None else 0):
            return
        term = entry_position(self.committed[index - 1])[1]
        meta = SnapshotMeta(index, term, bytes(32), tuple(self.names), bytes(32), 0)
        node.snapshot = meta
        self.give(node, "snapshot_taken", meta, self.now)
        if not self._written(node):
            return
        before = stand(node.up.observe())
        node.disk = list(node.up.state_records())
        assert stand(self._recovered(node, node.disk)) == before, f"{name}: a core cannot recover the state from state_records"

    def _written(self, node: Node) -> bool:
        """Returns whether a node is up and has no unfinished writes. Nodes that write all the time get up to 100 ms to finish."""
        if self.leaderless and node.core is not None and not node.stalled:
            self.run(100_000, lambda: not node.flying)
        return node.core is not None and not node.flying and not node.out.records

    def _snapshot_index(self, node: Node) -> int:
        """Returns the index at which a node may take a snapshot: its current position or, if the protocol requires it, the last
        checkpoint entry."""
        index = node.handed_out
        if CoreAbilities(node.up).snapshots_at_checkpoints:
            while index and entry_position(self.committed[index - 1])[2] != EntryKind.CHECKPOINT:
                index -= 1
        return index

    def _install(self, node: Node, number: int, meta: SnapshotMeta) -> None:
        if node.core is None or node.number != number or meta.index <= node.handed_out:
            return
        node.snapshot = meta
        node.handed_out = meta.index
        self.installed += 1
        self.give(node, "snapshot_installed", meta, self.now)

    # --------------------------------------------------------------------------------------------------------- final checks

    def payloads(self) -> list[bytes]:
        """Returns the payloads of the committed entries, without the protocol's own entries."""
        return [entry_payload(entry) for entry in self.committed if entry_position(entry)[2] == EntryKind.BLOCK]

    def settle(self, patience: int = 30_000_000) -> None:
        """Start all nodes and end all faults. Then check that a new entry is committed and that every node receives all
        entries."""
        self.loss = self.repeats = 0.0
        for node in self.nodes.values():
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
            return there and all(node.handed_out == len(self.committed) for node in self.nodes.values())

        assert self.run(patience, done), f"no progress in {patience / 1e6:g} s without any faults: {self.explain()}"
        assert not set(self.refused) & set(self.payloads()), "a refused entry was committed"

    def explain(self) -> str:
        """Describes the state of every node, for error messages."""
        return "; ".join(
            f"{n.name} handed out {n.handed_out}, {n.core.observe() if n.core else 'down'}" for n in self.nodes.values()
        )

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
        node = bench.nodes[rng.choice(bench.names)]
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
