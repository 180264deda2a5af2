"""Base class of all oracles. The `World` calls their methods (*hooks*) when something happens. A violation stops the run.

Most oracles use only what the code under test must reveal: records sent to a disk, messages sent to a peer, replies, and
`Core.observe()`. They decode and judge these with their own code, because the node's code may be wrong.
"""

from collections import deque
from collections.abc import Hashable, Sequence
from typing import Any, NoReturn

from consensus.core import CoreView, Record
from node.methods.machine import attribute_digests
from node.protocol import Outcome
from sim.check.history import Operation
from sim.check.run import nondeterminism
from sim.check.run.replicated import NodeState
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import RunFailed
from sim.virtual.hosts.host import Host
from sim.virtual.records.observers import Forgotten, Observer


class Violation(RunFailed):
    """A safety property was violated. `oracle` names the oracle that found it; `nodes` are the nodes involved."""

    def __init__(self, oracle: str, text: str, nodes: Sequence[str] = ()) -> None:
        super().__init__(text)
        self.oracle = oracle
        self.text = text
        self.nodes = list(nodes)


class Oracle(Observer):
    """Override the hooks that you need; the world calls only those. To report a violation, call `self.violated`. `host` is the
    simulated computer of a node.

    `name` identifies the oracle in reports. `listens` and `hears` select the messages that it sees (`Observer`).

    `host.lied` is true for a node that is or was Byzantine. The hooks `said`, `replied` and `applied` are not called for it."""

    def __init__(self, world: BaseWorld) -> None:
        self.world = world

    def overrides(self, hook: str) -> bool:
        return getattr(type(self), hook) is not getattr(Oracle, hook)

    def violated(self, text: str, *nodes: str) -> NoReturn:
        """Stop the run by raising `Violation`."""
        raise Violation(self.name, text, nodes)

    def formatted(self, host: Host) -> None:
        """A node's disk was created or wiped."""

    def restored(self, host: Host, forgotten: Forgotten | None) -> None:
        """A node's disk was replaced by an older copy, which lacks the entry `forgotten`. With None, it has got its newest disk
        back, or the protocol is not Raft."""

    def forgot(self, host: Host) -> None:
        """A BFT member no longer knows what it has signed: its disk is declared lost, or it is starting and has yet to rejoin."""

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        """A node has read its journal and is starting."""

    def lost(self, host: Host, why: str) -> None:
        """A node refuses to start."""

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        """A node's core wants to store records. They are not on disk yet."""

    def written(self, host: Host, job: int) -> None:
        """Everything recorded since the last call is being written to the node's journal on disk. `job`: the number of this
        write."""

    def synced(self, host: Host, job: int) -> None:
        """The journal write with the number `job` and all earlier ones are on disk."""

    def went_down(self, host: Host) -> None:
        """A node's process has ended. Data that was not synced may be lost."""

    def crashed(self, host: Host, why: str) -> None:
        """A node's replica raised an exception, which ends the process. `host.replica` is still in the state it had then."""

    def changed(self, host: Host, view: CoreView) -> None:
        """A node has started, its role or term has changed, or it has learned of another leader or of other members."""

    def overdue(self, host: Host, turns: int) -> None:
        """A node's turn without input has ended, and its next timer is already due. `turns`: how many have ended like this since
        the node last waited."""

    def turned(self, host: Host, local: int, again: bool) -> None:
        """A node's turn has ended. `again`: whether the node asks for another one at once. Called only if `again` is True, or if
        entries were applied in this turn. `local`: the time on the node's clock."""

    def acted(self, host: Host) -> None:
        """A node's turn has ended. Unlike `turned`, this is called after every turn, so it must be quick."""

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        """A node's state has reached log index `index`. `chain`: the chain value, a hash of all entries up to this index."""

    def entered(self, host: Host, entry: bytes) -> None:
        """A node applies the next log entry. `entry` is its encoding."""

    def executed(self, host: Host, outcome: Outcome) -> None:
        """A node has applied commands, or has found them applied before. It may or may not send `outcome` to a client."""

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        """A replica emits an event for its operator (`Effects.events`), other than a change of its role."""

    def signed(self, host: Host, slot: Hashable, statement: bytes, signature: bytes) -> None:
        """A node of a plugin protocol signs a statement (`consensus.seat.Seat.sign`). It may never send the signature."""

    def said(self, host: Host, dest: str, message: Any) -> None:
        """A node sends a message of a class in `listens`. Not called for an `AppendEntriesReply` that only repeats the last
        one."""

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        """Like `said`, for a node that is or was Byzantine. A false message of such a node is no violation, but honest nodes may
        use its contents."""

    def heard(self, host: Host, sender: str, message: Any) -> None:
        """A node's replica has handled a message of a class in `hears` from another node."""

    def replied(self, host: Host, message: Any) -> None:
        """A node sends a client an `Outcome` (results of commands) or an `Answer` (to a query)."""

    def queried(self, host: Host, connection: Any, message: Any) -> None:
        """A node's replica receives a `Query`, or replies to it with an `Answer` or `QueryRefused`."""

    def submitted(self, host: Host, connection: Any, message: Any) -> None:
        """A node's replica receives a `Submit` or `SignedSubmit` directly from a client, or sends it a `Refused`."""

    def sent_in_vain(self, host: Host, message: Any) -> None:
        """A node sends a client a message, although its replica knows that the client has closed the connection."""

    def invoked(self, operation: Operation) -> None:
        """A client starts an operation."""

    def returned(self, operation: Operation) -> None:
        """A client has the result of an operation."""

    def finished(self) -> None:
        """The run has ended without a failure. All faults are over, and all nodes have caught up, unless too many are lost.
        Not called if the run has skipped its final checks, as after an older disk has lost committed entries."""


class JournalOracle(Oracle):
    """Base class of oracles that must know which records are on a node's disk. A subclass passes new records to `store`. Its
    method `durable` receives them as soon as they are synced."""

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._unwritten: dict[str, list[Any]] = {name: [] for name in world.names}
        self._written: dict[str, deque[tuple[int, list[Any]]]] = {name: deque() for name in world.names}
        """Node -> (number of a journal write, its records), for writes that are not synced yet, oldest first."""

    def store(self, host: Host, records: Sequence[Any]) -> None:
        """Remember records, in any form, until they are durable or lost."""
        self._unwritten[host.name] += records

    def written(self, host: Host, job: int) -> None:
        records = self._unwritten[host.name]
        if records:
            self._written[host.name].append((job, records))
            self._unwritten[host.name] = []

    def synced(self, host: Host, job: int) -> None:
        written = self._written[host.name]
        while written and written[0][0] <= job:
            self.durable(host, written.popleft()[1])

    def went_down(self, host: Host) -> None:
        self._unwritten[host.name] = []
        self._written[host.name].clear()

    def durable(self, host: Host, records: list[Any]) -> None:
        """The records of one journal write are on disk."""
        raise NotImplementedError


def explain_states(world: BaseWorld) -> str:
    """Returns sentences for a violation's text that name the attributes in which the nodes' machines differ, if there are any."""
    honest = [host for host in world.hosts.values() if host.judged and host.name not in world.damage.harmed]
    states = [host.replica.state for host in honest if host.replica is not None and not host.settings.witness]
    replicas = [(state.applied_index, attribute_digests(state.machine)) for state in states]
    return nondeterminism.explain(committed(world) or (), NodeState(world.machine.make(), world.first_limits), replicas)


def committed(world: BaseWorld) -> list[bytes] | None:
    """Returns the entries of the committed log, or None if no oracle has recorded them."""
    for oracle in world.observers.oracles:
        log = getattr(oracle, "log", None)
        if log is not None:
            entries: list[bytes] = log()
            return entries
    return None
