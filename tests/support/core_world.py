"""A simulated cluster of Raft cores without replicas: a seeded network, journals that lose unsynced records, crashes, partitions
of all shapes, stalled disks, paused nodes, and messages that arrive after the receiver has restarted.

After every step it checks the five safety properties of the Raft paper (`raft_properties`), besides the rules of
`faulty_driver`. It counts how often each fault had an effect.
"""

import random
from collections.abc import Callable
from typing import Any

import raft_properties as properties
from raft_properties import LogView

from consensus import wire
from consensus.core import Refusal, SnapshotMeta, entry_position
from consensus.quorum import is_quorum
from consensus.raft import RaftCore, Timing, records
from consensus.raft.membership import of_names
from consensus.raft.messages import RequestVoteReply
from consensus.raft.records import replay
from sim.conformance.faulty_driver import FaultyDriver, FaultyHost
from sim.virtual.cores import Write


class Host(FaultyHost[RaftCore]):
    def __init__(self, name: str, domains: dict[str, str] | None = None) -> None:
        super().__init__(name)
        self.domains = domains
        self.entries: dict[int, bytes] = {}  # those of `disk`, by index
        self.applied: dict[int, bytes] = {}
        self.written_index = 0
        self.stalled_until = 0
        self.paused_until = 0

    def crash(self, kept: int = 0) -> None:
        super().crash(kept)
        self.paused_until = self.stalled_until = 0

    def store(self, write: Write) -> None:
        super().store(write)
        if write.replaces:
            self.entries = {}
        for kind, data in write.records:
            if kind == records.ENTRY:
                index = entry_position(data)[0]
                for behind in range(index + 1, max(self.entries, default=0) + 1):
                    self.entries.pop(behind, None)
                self.entries[index] = data

    def holds(self, index: int, entry: bytes) -> bool:
        """Whether the entry would survive a power cut."""
        return self.entries.get(index) == entry or (self.snapshot is not None and self.snapshot.index >= index)

    def log(self) -> LogView:
        log = self.up.state.log
        return LogView(self.name, log.base_index, log.slice(log.base_index + 1, log.last_index))


class CoreWorld(FaultyDriver[Host]):
    """`spares`: this many more nodes are not members at first. `domains`: a letter for each member."""

    def __init__(
        self, seed: int, size: int = 3, timing: Timing | None = None, loss: float = 0.05, spares: int = 0, domains: str = ""
    ) -> None:
        self.founders = [f"n{i}" for i in range(1, size + 1)]
        hosts = [Host(name, dict(zip(self.founders, domains, strict=False))) for name in self.founders]
        hosts += [Host(f"n{size + i}") for i in range(1, spares + 1)]
        super().__init__(hosts, random.Random(seed), loss, start=0)
        self.timing = timing or Timing(retain_bytes=200)
        self.cut: set[tuple[str, str]] = set()
        """(sender, receiver) of all links that are cut."""
        self.cut_kind = ""
        self.fsync_us = (100, 20_000)
        self.delay_us = (100, 15_000)
        self.hold = 0.01  # share of messages that come very late
        self.elected: list[tuple[int, str]] = []
        """(term, node) of all elections that were won."""
        self.granted: dict[tuple[str, int], str] = {}
        """(voter, term) -> the candidate that got its vote."""
        self.committed_by: dict[int, int] = {}
        """Index -> term of the first node that applied the entry. It was committed in this term or before."""
        self.leading: dict[str, tuple[int, LogView]] = {}
        """Leader -> its term, and its log when it was last checked."""
        for name in self.names:
            self.boot(name)

    # -- nodes

    def recover(self, host: Host) -> RaftCore:
        core = RaftCore(host.name, self.founders, random.Random(self.rng.getrandbits(64)), self.timing, host.domains)
        core.recover(host.disk, host.snapshot)
        before = replay(host.disk)
        assert core.term >= before.term, f"{host.name} forgot term {before.term}"
        if core.term == before.term:
            assert core.state.voted_for == before.voted_for, f"{host.name} forgot a vote"
        self.leading.pop(host.name, None)
        return core

    def restart(self, name: str) -> None:
        self.boot(name)

    def stall(self, name: str, duration: int) -> None:
        """Stall a node's disk: it accepts writes but finishes none."""
        self.hosts[name].stalled_until = self.now + duration

    def pause(self, name: str, duration: int) -> None:
        """Pause a node, like a stopped process. Afterwards it receives everything that has arrived meanwhile."""
        if self.hosts[name].core is not None:
            self.hosts[name].paused_until = self.now + duration
            self.stats["pauses"] += 1

    def due(self, host: Host) -> int:
        return max(host.up.deadline, host.paused_until)

    def serve(self, host: Host) -> None:
        for kind, data in host.out.records:
            if kind == records.ENTRY:
                index = entry_position(data)[0]
                self.stats["overwritten"] += index <= host.written_index
                host.written_index = index
        super().serve(host)
        self.check(host)

    def finish_write(self, event: tuple[Host, Write]) -> None:
        host, write = event
        until = max(host.stalled_until, host.paused_until)
        if until > self.now and write in host.writes:
            self.stats["stalled_writes"] += host.stalled_until > self.now
            self.timeline.at(until, self.finish_write, event)
        else:
            super().finish_write(event)

    def fetch(self, host: Host, peer: str, meta: SnapshotMeta) -> None:
        life = host.life
        self.after(self.rng.randint(1000, 200_000), lambda: self.install(host, life, meta))

    def install(self, host: Host, life: int, meta: SnapshotMeta) -> None:
        if host.life != life or host.core is None or meta.index <= host.index:
            return
        log = host.core.state.log
        self.stats["installs"] += 1
        agrees = log.agrees(meta.index, meta.term)
        self.stats["conflicting_installs"] += meta.index <= log.last_index and not agrees
        host.snapshot = meta
        host.index = meta.index
        self.give(host, "snapshot_installed", meta)

    def take_snapshot(self, name: str) -> None:
        host = self.hosts[name]
        index = host.index
        if host.core is None or index not in host.applied or host.writes or host.paused_until > self.now:
            return
        if host.snapshot is not None and host.snapshot.index >= index:
            return
        term = entry_position(host.applied[index])[1]
        meta = SnapshotMeta(index, term, bytes(32), tuple(host.core.members_at(index)), bytes(32), 0)
        host.snapshot = meta
        self.call(host, "snapshot_taken", meta, self.now)
        host.store(Write(host.synced, host.core.state_records(), replaces=True))
        self.carry_out(host)

    # -- network

    def send(self, source: str, dest: str, message: Any) -> None:
        if type(message) is RequestVoteReply and message.granted:
            first = self.granted.setdefault((source, message.term), dest)
            assert first == dest, f"{source} votes for {first} and for {dest} in term {message.term}"
        if (source, dest) in self.cut:
            self.stats[self.cut_kind or "cut"] += 1
            return
        if self.rng.random() < self.loss:
            self.stats["lost"] += 1
            return
        message = wire.decode(wire.encode(message))
        for _ in range(2 if self.rng.random() < 0.03 else 1):
            delay = self.rng.randint(*self.delay_us) if self.rng.random() < 0.3 else self.delay_us[0]
            if self.rng.random() < self.hold:
                delay = self.rng.randint(100_000, 2_000_000)
            life = self.hosts[dest].life
            self.after(delay, lambda life=life: self.arrive(source, dest, message, life))  # type: ignore[misc]

    def arrive(self, source: str, dest: str, message: Any, life: int) -> None:
        host = self.hosts[dest]
        if host.core is None or (source, dest) in self.cut:
            return
        if host.paused_until > self.now:
            self.after(host.paused_until - self.now, lambda: self.arrive(source, dest, message, life))
            return
        self.stats["late_by_a_life"] += host.life > life
        self.stats["late_by_a_term"] += getattr(message, "term", host.core.term) < host.core.term
        self.give(host, "receive", source, message)

    def cut_links(self, kind: str, keep: Callable[[str, str], bool]) -> None:
        """Cut every directed link (source, dest) for which `keep` is false. Lost messages are counted under `kind`."""
        self.cut_kind = kind
        self.cut = {(a, b) for a in self.hosts for b in self.hosts if a != b and not keep(a, b)}

    def partition(self, *sides: list[str]) -> None:
        side = {name: number for number, names in enumerate(sides) for name in names}
        self.cut_links("partition", lambda a, b: side.get(a) == side.get(b))

    def bridge(self, names: list[str]) -> None:
        """Split the nodes into two sides that are connected only through the first of `names`."""
        middle, rest = names[0], names[1:]
        side = {name: place % 2 for place, name in enumerate(rest)}
        self.cut_links("bridge", lambda a, b: middle in (a, b) or side[a] == side[b])

    def ring(self, names: list[str]) -> None:
        """Connect every node only with its two neighbours. With five nodes each sees a majority, and no two see the same one."""
        place = {name: number for number, name in enumerate(names)}
        self.cut_links("ring", lambda a, b: (place[a] - place[b]) % len(names) in (1, len(names) - 1))

    def one_way(self, name: str, deaf: bool) -> None:
        """Cut all links to the node (`deaf`) or all links from it."""
        self.cut_links("deaf" if deaf else "mute", lambda a, b: (b if deaf else a) != name)

    def heal(self) -> None:
        self.cut = set()

    # -- requests and checks

    def leader(self) -> Host | None:
        leaders = [h for h in self.hosts.values() if h.core is not None and h.core.leading is not None]
        return max(leaders, key=lambda h: h.up.term, default=None)

    def propose(self, payload: bytes, to: Host | None = None) -> bool:
        host = to or self.leader()
        if host is None or host.core is None or host.paused_until > self.now:
            return False
        return self.give(host, "propose", [(1, payload)]) is None

    def change_members(self, names: list[str], to: Host | None = None) -> Refusal | None:
        """Ask the leader, or the node `to`, to make these nodes the only voters."""
        host = to or self.leader()
        assert host is not None
        refused: Refusal | None = self.give(host, "change_members", of_names(names))
        return refused

    def members(self) -> list[Host]:
        """Returns the members of the cluster, as the current leader knows them."""
        leader = self.leader()
        assert leader is not None
        return [self.hosts[name] for name in leader.up.observe().members]

    def read(self, name: str, token: int) -> None:
        host = self.hosts[name]
        if host.core is not None and host.paused_until <= self.now:
            self.request_read(host, token)

    def apply(self, host: Host, entry: bytes, first: bool) -> None:
        index = host.index
        assert host.holds(index, entry), f"{host.name}: entry {index} is handed out, but is not durable there"
        host.applied[index] = entry
        if first:
            holders = [other.name for other in self.hosts.values() if other.holds(index, entry)]
            assert self.is_majority(index, entry, holders), f"{index} is applied, but durable only on {holders}"
            self.committed_by[index] = host.up.term
        problem = properties.state_machine_safety({"first": {index: self.committed[index - 1]}, host.name: {index: entry}})
        assert problem is None, problem

    def is_majority(self, index: int, entry: bytes, holders: list[str]) -> bool:
        """Whether `holders` are a quorum of the members at this entry, or at a later entry of a log that contains it."""
        for host in self.hosts.values():
            log = host.core.state.log if host.core is not None else None
            if log is None or not log.base_index < index <= log.last_index or log.slice(index, index) != [entry]:
                continue
            memberships = [log.membership_at(later) for later in range(index, log.last_index + 1)]
            if any(is_quorum(membership.quorums, holders) for membership in dict.fromkeys(memberships)):
                return True
        return False

    def check(self, host: Host) -> None:
        core = host.up
        properties.check_invariants(core)
        if core.leading is None:
            self.leading.pop(host.name, None)
            return
        term, before = self.leading.get(host.name, (0, None))
        view = host.log()
        if before is None or term != core.term:
            self.stats["elections"] += 1
            self.elected.append((core.term, host.name))
            # Delayed votes can elect a leader for an old term, after later terms have committed more entries. Such a leader needs
            # to have only the entries that were committed up to its own term.
            earlier = {index: entry for index, entry in enumerate(self.committed, 1) if self.committed_by[index] <= core.term}
            problems = [properties.election_safety(self.elected), properties.leader_completeness(earlier, view)]
        else:
            problems = [properties.leader_append_only(before, view)]
        assert not any(problems), problems
        self.leading[host.name] = (core.term, view)

    def check_logs(self) -> None:
        views = [host.log() for host in self.hosts.values() if host.core is not None]
        for place, one in enumerate(views):
            for other in views[place + 1 :]:
                problem = properties.log_matching(one, other)
                assert problem is None, problem

    def applied_everywhere(self) -> bool:
        """Whether every member has applied everything that any node has."""
        return {host.index for host in self.members()} == {len(self.committed)}
