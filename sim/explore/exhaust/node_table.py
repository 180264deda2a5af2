"""The behaviour of single nodes as a table: (state, input) -> (next state, output). All states are numbered.

A cluster has very many states, but each of its nodes has few. So the core of a node runs only once for each input in each state;
after that, the search looks the result up. This makes the search about a hundred times as fast."""

import pickle
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from consensus.core import Core, EntryKind, NodeId, Out, Record, SnapshotMeta, entry_position
from consensus.raft.membership import of_names
from node.io.config.plugins import is_plugin
from node.protocol import StateWanted
from node.replica.output_check import MessageCheck, check_records
from sim.explore.exhaust.protocol import LATER, NOW, ExplorableProtocol, canonical

# Inputs of a node, besides messages.
TIMEOUT: Final = "a time-out"
"""A deadline of the core passes."""
SILENCE: Final = "a long silence"
"""A deadline passes, and the node has heard from nobody for a long time. A leader then steps down."""
SYNC: Final = "a finished write"
"""The disk finishes the oldest write of the journal."""
RESTART: Final = "a restart"
"""The process ends and starts again. Unfinished writes are lost."""
PROPOSAL: Final = "a command"
"""A client sends a command."""
CHANGE: Final = "a request for other members: "
"""An operator asks for other members. Their names follow."""
INSTALL: Final = "a snapshot"
"""The node has fetched the snapshot that its core asked for, and it is durable."""
READ: Final = "a read"
"""A client asks for a linearizable read."""
SNAPSHOT: Final = "a snapshot of its own, up to entry "
"""The node takes a snapshot of entries that it has applied. The index follows."""

type Message = tuple[NodeId, NodeId, Any]
"""(sender, receiver, message)."""


@dataclass(slots=True)
class Transition:
    """What follows from an input."""

    state: int
    """The number of the node's next state."""
    sent: int
    """The messages that the node sends: bit i is set if it sends message number i."""
    applied: tuple[tuple[int, bytes], ...]
    """(index, entry) of each entry that the core reports as committed."""
    error: str
    """The exception that the core raised, or an empty string. After a finished write, a new core reads the journal. If that
    fails, this is its exception."""
    asked: int = 0
    """The token of the read barrier that the node asks for, or 0."""
    granted: tuple[tuple[int, int], ...] = ()
    """(token, index) of each read barrier that the core reports as passed."""


@dataclass(slots=True)
class Facts:
    """What the search must know of a node's state."""

    term: int
    leads: bool
    base: int
    """The index before that of the first entry in `log`."""
    log: tuple[bytes, ...]
    """The entries in the core's memory."""
    writes: bool
    """Whether a write is not finished."""
    fetches: bool
    """Whether its core waits for a snapshot."""
    uncovered: range
    """The indexes of the entries that it has applied, and that its snapshot does not cover."""

    def holds(self, index: int, entry: bytes) -> bool:
        """Whether the node has this entry, or a snapshot that covers its index."""
        place = index - self.base - 1
        return place < 0 or (place < len(self.log) and self.log[place] == entry)


@dataclass(slots=True)
class _Node:
    """The complete state of a node."""

    name: NodeId
    core: Core
    finished: int = 0
    """The ticket (number) of the last finished write of the journal."""
    ticket: int = 0
    """The ticket of the last write that was begun."""
    writing: list[tuple[int, list[Record]]] = field(default_factory=list)
    """(ticket, records) of the writes that are not finished, oldest first."""
    waiting: list[tuple[int, NodeId, Any]] = field(default_factory=list)
    """(ticket, receiver, message): sent when the write with this ticket is finished (`consensus.core`, rules 1 and 2)."""
    snapshot: SnapshotMeta | None = None
    fetching: SnapshotMeta | None = None
    journal: list[Record] = field(default_factory=list)
    """The records on disk. If nodes never restart, finished writes are not added, because nobody would read them."""
    reads: int = 0
    """How many reads clients have asked for, also before restarts. This is the token of the last one."""


def bits(number: int) -> Iterator[int]:
    """Yield the positions of the bits that are set, lowest first."""
    while number:
        lowest = number & -number
        yield lowest.bit_length() - 1
        number ^= lowest


class NodeTable:
    """All states of nodes that the search has met.

    `restarts`: whether nodes may restart, so that their journals matter. `slow_disks`: whether a node handles other inputs while
    it writes. If not, only a restart can interrupt the write. If both are false, each write is finished immediately.
    `founders`, `witnesses`, `priorities`: as in `Scope`."""

    def __init__(
        self, *, protocol: ExplorableProtocol, members: Sequence[NodeId], slow_disks: bool, restarts: bool,
        founders: Sequence[str] = (), witnesses: Collection[NodeId] = (), priorities: Mapping[NodeId, int] = frozendict(),
    ) -> None:  # fmt: skip
        self.protocol = protocol
        self.members = (*members, protocol.byzantine.name) if protocol.byzantine else tuple(members)
        self._founders = founders or self.members
        self._is_plugin = is_plugin(protocol.name)
        self._witnesses, self._priorities = witnesses, priorities
        self.facts: list[Facts] = []
        self.messages: list[Message] = []
        self.sent_to = [0] * len(self.members)
        """For each member, the numbers of all messages to it, as bits."""
        self.known_to = [0] * len(self.members)
        """For each member, the numbers of all messages to it or by it, as bits."""
        self._slow_disks, self._restarts = slow_disks, restarts
        self._numbers: dict[Any, int] = {}
        self._stored: list[bytes] = []
        self._message_numbers: dict[Any, int] = {}
        self._steps: dict[tuple[int, Any], Transition] = {}
        self._answers: dict[tuple[int, int], int] = {}
        self._relayed: dict[int, tuple[int, str]] = {}

    # ------------------------------------------------------------------------------------------------- inputs

    def first(self, name: NodeId, journal: Sequence[Record], snapshot: SnapshotMeta | None) -> Transition:
        """Start a node whose disk has this journal and this snapshot. Returns its first state and what it does."""
        return self._start(_Node(name, self.protocol.make(name, self._founders), snapshot=snapshot, journal=list(journal)))

    def step(self, state: int, what: str | int) -> Transition:
        """Return what a node in state `state` does after an input. `what`: the number of a message, or one of the constants
        above, such as TIMEOUT."""
        known = self._steps.get((state, what))
        if known is None:
            known = self._steps[state, what] = self._run(pickle.loads(self._stored[state]), what)
        return known

    def snapshot_request(self, sender: NodeId, receiver: NodeId) -> int:
        """Return a request for any snapshot, as a bit."""
        return 1 << self._message((sender, receiver, StateWanted(1)))

    def known(self) -> tuple[set[Any], set[Any]]:
        """Return all states of nodes and all messages that were met, for comparisons with another table."""
        return set(self._numbers), set(self._message_numbers)

    def waits(self, state: int) -> bool:
        """Return whether a node in this state handles no message, deadline or command until its disk has finished a write."""
        return self.facts[state].writes and not self._slow_disks

    def answers(self, state: int, messages: int) -> int:
        """Return what a node in this state sends in answer to those of `messages` that do not change its state."""
        if self.waits(state):
            return 0
        known = self._answers.get((state, messages))
        if known is None:
            known = 0
            for number in bits(messages):
                step = self.step(state, number)
                if step.state == state and not step.applied and not step.error:
                    known |= step.sent
            self._answers[state, messages] = known
        return known

    def relayed(self, messages: int) -> tuple[int, str]:
        """Return two things: the messages that exist as soon as `messages` were sent, because of the protocol's Byzantine member,
        and the property that `messages` violate. Both are empty if there is no such member or no violation."""
        byzantine = self.protocol.byzantine
        if byzantine is None:
            return 0, ""
        messages &= self.sent_to[-1]
        known = self._relayed.get(messages)
        if known is None:
            found = byzantine.relay([(self.messages[number][0], self.messages[number][2]) for number in bits(messages)])
            new = [(byzantine.name, receiver, message) for message in found.messages for receiver in self.members[:-1]]
            new += [(sender, byzantine.name, message) for sender, message in found.useless]
            numbers = 0
            for one in new:
                numbers |= 1 << self._message(one)
            known = self._relayed[messages] = numbers, found.violation
        return known

    def _run(self, node: _Node, what: str | int) -> Transition:
        core = node.core
        if isinstance(what, int):
            sender, _, message = self.messages[what]
            return self._receive(node, sender, message)
        if what == TIMEOUT:
            return self._collect(node, lambda out: core.timeout(NOW, out))
        if what == SILENCE:
            return self._collect(node, lambda out: core.timeout(LATER, out))
        if what == PROPOSAL:
            return self._collect(node, lambda out: core.propose([(EntryKind.BLOCK, b"x")], NOW, out))
        if what.startswith(CHANGE):
            raft: Any = core
            wanted = of_names(what.removeprefix(CHANGE).split(", "))
            return self._collect(node, lambda out: raft.change_members(wanted, NOW, out))
        if what == READ:
            node.reads += 1
            return replace(self._collect(node, lambda out: core.read(node.reads, NOW, out)), asked=node.reads)
        if what.startswith(SNAPSHOT):
            taken = node.snapshot = self.protocol.snapshot(core, int(what.removeprefix(SNAPSHOT)))
            return self._collect(node, lambda out: core.snapshot_taken(taken, NOW, out))
        if what == INSTALL:
            meta = node.fetching
            assert meta is not None
            node.snapshot, node.fetching = meta, None
            return self._collect(node, lambda out: core.snapshot_installed(meta, NOW, out))
        if what == SYNC:
            sent: list[tuple[NodeId, Any]] = []
            return self._collect(node, lambda out: self._finish_write(node, out, sent), sent)
        assert what == RESTART
        fresh = self.protocol.make(node.name, self._founders)
        return self._start(_Node(node.name, fresh, snapshot=node.snapshot, journal=node.journal, reads=node.reads))

    def _receive(self, node: _Node, sender: NodeId, message: Any) -> Transition:
        """Handle a message. The core gets it, except a request for this node's snapshot and the answer, which is the description
        of the snapshot: a replica handles these."""
        snapshot = node.snapshot
        if isinstance(message, StateWanted):
            useful = snapshot is not None and snapshot.index >= message.index
            return self._collect(node, lambda out: None, [(sender, snapshot)] if useful else [])
        if isinstance(message, SnapshotMeta):
            if message.index > node.core.observe().commit_index:
                node.fetching = message
            return self._collect(node, lambda out: None)
        # LATER: so that the node does not refuse its vote because it has heard a leader recently.
        return self._collect(node, lambda out: node.core.receive(sender, message, LATER, out))

    def _start(self, node: _Node) -> Transition:
        def start(out: Out) -> None:
            node.core.recover(node.journal, node.snapshot)
            node.core.start(NOW, out)
            raft: Any = node.core
            if node.name in self._priorities:
                raft.set_priority(self._priorities[node.name])
            if node.name in self._witnesses:
                node.core.resign(NOW, out)

        return self._collect(node, start)

    # ------------------------------------------------------------------------------------------------ outputs

    def _collect(self, node: _Node, call: Callable[[Out], object], sent: list[tuple[NodeId, Any]] | None = None) -> Transition:
        """Call the core, and carry out what it asks for, as a replica does. `sent`: a list to which `call` itself adds (receiver,
        message), if it sends messages."""
        out = Out()
        out.ticket = node.ticket
        sent = sent if sent is not None else []
        applied: list[tuple[int, bytes]] = []
        granted: tuple[tuple[int, int], ...] = ()
        error = ""
        try:
            call(out)
            granted = tuple(out.reads)
            self._carry_out(node, out, sent, applied)
            while node.writing and not self._slow_disks and not self._restarts:
                self._finish_write(node, out, sent)
                granted += tuple(out.reads)
                self._carry_out(node, out, sent, applied)
            if self._restarts and node.finished:
                # Two journals count as equal if a core reads the same state from them.
                disk = self.protocol.make(node.name, self._founders)
                disk.recover(node.journal, node.snapshot)
                node.journal = [*disk.state_records()]
                if self._is_plugin:
                    check_records(node.journal, "`state_records()`")
            error = self.protocol.alarm(node.core)
        except Exception as raised:
            error = f"{type(raised).__name__}: {raised}"
        byzantine = self.protocol.byzantine
        if byzantine is not None:
            seen = [(byzantine.name, byzantine.seen(receiver, message)) for receiver, message in sent]
            sent = [(receiver, message) for receiver, message in seen if message is not None]
        numbers = 0
        for receiver, message in sent:
            if receiver in self.members:  # the others are down
                numbers |= 1 << self._message((node.name, receiver, message))
        return Transition(self._number(node), numbers, tuple(applied), error, granted=granted)

    def _carry_out(self, node: _Node, out: Out, sent: list[tuple[NodeId, Any]], applied: list[tuple[int, bytes]]) -> None:
        if self._is_plugin:
            check = MessageCheck(node.name, dict.fromkeys((*self.members, *self._founders)))
            out.now[:] = check.received(out.now)
            check.received(out.wait)  # a real node encodes these when they leave, so it sends later changes, too
            check_records(out.records, "`out.records`")
        sent += out.now
        if out.records:
            node.writing.append((out.ticket, list(out.records)))
        node.ticket = out.ticket
        if node.writing:
            # A message that waits already is not added again. It may arrive several times anyway.
            waiting = [(receiver, message) for _, receiver, message in node.waiting]
            node.waiting += [(node.writing[-1][0], *new) for new in out.wait if new not in waiting]
        else:
            sent += out.wait
        applied += [(entry_position(entry)[0], entry) for entry in out.committed]
        if out.install is not None:
            node.fetching = out.install[1]
        if out.lender is not None:
            sent.append((out.lender, StateWanted(node.core.observe().commit_index + 1)))
        out.clear()

    def _finish_write(self, node: _Node, out: Out, sent: list[tuple[NodeId, Any]]) -> None:
        ticket, records = node.writing.pop(0)
        if self._restarts:
            node.journal += records
        node.finished = ticket
        sent += [(receiver, message) for after, receiver, message in node.waiting if after <= ticket]
        node.waiting = [waiting for waiting in node.waiting if waiting[0] > ticket]
        node.core.persisted(ticket, NOW, out)

    # ------------------------------------------------------------------------------------------------ numbers

    def _number(self, node: _Node) -> int:
        """Return the number of a node's state. Equal states have the same number."""
        if self.protocol.reset is not None:
            shift = node.finished
            self.protocol.reset(node.core, shift)
            node.finished, node.ticket = 0, node.ticket - shift
            node.writing = [(ticket - shift, records) for ticket, records in node.writing]
            node.waiting = [(ticket - shift, receiver, message) for ticket, receiver, message in node.waiting]
        key = canonical(node)
        number = self._numbers.get(key)
        if number is None:
            number = self._numbers[key] = len(self._stored)
            self._stored.append(pickle.dumps(node, pickle.HIGHEST_PROTOCOL))
            base, log = self.protocol.log(node.core)
            term, leads = self.protocol.term(node.core), self.protocol.leads(node.core)
            uncovered = range(node.snapshot.index + 1 if node.snapshot else 1, self.protocol.applied(node.core) + 1)
            self.facts.append(Facts(term, leads, base, tuple(log), bool(node.writing), node.fetching is not None, uncovered))
        return number

    def _message(self, message: Message) -> int:
        key = (message[0], message[1], canonical(message[2]))
        number = self._message_numbers.get(key)
        if number is None:
            number = self._message_numbers[key] = len(self.messages)
            self.messages.append(message)
            sender, receiver = self.members.index(message[0]), self.members.index(message[1])
            self.sent_to[receiver] |= 1 << number
            self.known_to[receiver] |= 1 << number
            self.known_to[sender] |= 1 << number
        return number
