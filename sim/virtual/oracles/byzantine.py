"""Oracles for every log that tolerates Byzantine members. They judge only correct members."""

from bisect import bisect_left
from typing import Any, Final

import msgpack

from consensus.core import CoreView, EntryKind, entry_payload, entry_position
from node.protocol import Answer
from node.state.blocks import FIRST, LIMITS, NEEDS
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.determinism.timeline import MILLION
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_reader import COMMANDS, OPENING, Reader
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.standard import CommittedLog, is_strong
from sim.virtual.records.result import NEAR_FORK

AGREEMENT: Final = "agreement and validity"


class SignedLog(CommittedLog):
    """Agreement: honest members have the same entry at an index. Validity: every command and every opened session in the log
    carries a client's signature for exactly this content and this cluster. The only exception is a session for a key that
    a member has made up, which any member may open."""

    name = AGREEMENT

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reader = Reader(world.names, world.plan.clients, world.may_lie)

    def own_kinds(self) -> tuple[EntryKind, ...]:
        """Returns the kinds of the empty entries that the protocol may add."""
        return (EntryKind.NOOP,)

    def entered(self, host: Host, entry: bytes) -> None:
        if host.lied:
            return
        known = len(self._entries)
        super().entered(host, entry)
        index, _, kind = entry_position(entry)
        if index <= known:
            return
        if kind in (EntryKind.BLOCK, EntryKind.BLAKE3_BLOCK):
            try:
                self._check_signatures(host, index, entry_payload(entry))
            except ValueError, TypeError, LookupError:
                self.violated(f"entry {index} is not made of requests: {entry_payload(entry)!r:.200}", host.name)
        elif kind not in self.own_kinds() or entry_payload(entry):
            self.violated(
                f"entry {index} is of kind {kind} and has {len(entry_payload(entry))} bytes of payload; besides the requests of "
                f"clients, only empty entries of kind {' or '.join(one.name for one in self.own_kinds())} are allowed",
                host.name,
            )

    def _check_signatures(self, host: Host, index: int, payload: bytes) -> None:
        if self._reader.is_nonce(payload):
            return
        for group in msgpack.unpackb(payload, raw=False):
            signature = group[-1]
            said = self.world.signed.get(signature) if type(signature) is bytes else None
            if group[0] == COMMANDS:
                _, session, low, seqs, commands, key, _ = group
                fits = said == (key, session, low, tuple(seqs), tuple(commands))
            elif group[0] == OPENING:
                fits = said == (group[1], group[2])
            else:
                fits = self._is_lead_in(host, group)
            if not fits:
                self.violated(f"no client has signed this request in entry {index}: {group!r:.200}", host.name)

    def _is_lead_in(self, host: Host, group: list[Any]) -> bool:
        """Whether this is one of the two groups that nodes add without a signature (`node.requests.formats`)."""
        formats = None if host.replica is None else host.replica.state.abilities.formats
        if formats is None:
            return False
        first = self.world.settings.first_command
        needs = [[LIMITS, NEEDS, known] for known in range(1, formats.newest_format + 1)]
        if group in needs or (bool(first) and group == [FIRST, first]):
            return True

        # A Byzantine member may propose any well-formed command as the first one, just as it may sign any with its own key.
        if len(group) != 2 or group[0] != FIRST or not any(other.lied for other in self.world.hosts.values()):
            return False
        return self.world.machine.make().check(group[1]) is None


def earliest_barrier(host: Host, age: int) -> int:
    """Returns the earliest virtual time at which the read barrier may have begun, if a node names this age now. It measures the
    age with its own clock, which may run slowly."""
    return host.world.timeline.now - age * MILLION // (MILLION + host.clock.slowest) - 2


class TrueAges(Oracle):
    """An answer may name its age: the time since the node began its last successful read barrier. If the node is honest, the
    answer includes every write that any client had learned of before the barrier began. Clients learn of writes from
    acknowledgements and linearizable reads.

    A client only accepts an answer that several nodes agree on. So the clients' history would rarely show that the read barriers
    of one node are broken."""

    name = "true ages"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._times: list[int] = []
        """Times (virtual microseconds) at which a client learned of a higher index than all clients before."""
        self._highest: list[int] = []
        """For each of these times, the index that the client learned of."""

    def returned(self, operation: Operation) -> None:
        index = operation.index
        if operation.outcome == "ok" and is_strong(operation) and index and index > (self._highest or [0])[-1]:
            self._times.append(self.world.timeline.now)
            self._highest.append(index)

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is not Answer or message.age is None or host.lied or host.name in self.world.damage.diverged:
            return
        before = bisect_left(self._times, earliest_barrier(host, message.age))
        floor = self._highest[before - 1] if before else 0
        if message.index < floor:
            self.violated(
                f"{host.name} answers from index {message.index} and claims an age of {message.age} us, but a client had learned "
                f"of index {floor} before that time",
                host.name,
            )


class NearForks(Oracle):
    """Never fails, but counts the runs in which agreement was at stake. In such a run, one correct member has decided, and others
    go on to a later round without that decision. Together with the Byzantine members they are a quorum, so only the protocol's
    rules of safety, such as its locks, keep them from deciding something else."""

    name = "near forks"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._decided_in: list[tuple[int, list[Any]]] = []
        """For each log entry, the highest round of the others when the first correct member applied it, and their leaders."""
        self._applied: dict[str, int] = {}
        """The highest index of each correct member, which a restart does not lower."""

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        self._applied[host.name] = max(index, self._applied.get(host.name, 0))
        if index > len(self._decided_in) and NEAR_FORK not in self.world.notes:
            # The decider is left out, because with the decision it may have begun a new height, whose rounds count otherwise.
            others = [view for view in self._views() if view.node != host.name]
            round = max([view.term for view in others], default=0)
            leaders = [view.facts.get("leader") for view in others]
            self._decided_in += [(round, leaders)] * (index - len(self._decided_in))

    def synced(self, host: Host, job: int) -> None:
        world, decided_in = self.world, self._decided_in
        needed = world.quorum - len(world.byzantine)
        if host.applied >= len(decided_in) or NEAR_FORK in world.notes:
            return
        went_on = []
        for view in self._views():
            known = max(view.commit_index, self._applied.get(view.node, 0))
            if known < len(decided_in):
                round, leaders = decided_in[known]
                # A protocol may report its height as the round. Only a new leader shows a later round then.
                if view.term > round or (view.term == round and view.facts.get("leader") not in leaders):
                    went_on.append(view.node)
        if len(went_on) < max(needed, 1):
            return
        world.count(NEAR_FORK)
        if world.steps:
            world.tell_step(f"Without that decision, {' and '.join(went_on)} go on to a later round, and can form a quorum.")

    def _views(self) -> list[CoreView]:
        return [host.replica.core.observe() for host in self.world.hosts.values() if host.replica is not None and not host.lied]
