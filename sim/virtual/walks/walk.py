"""Carries out the steps of a walk. Towards a core it behaves like a replica, with one clock for all nodes."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from consensus.core import Core, CoreAbilities, CoreView, EntryKind, SnapshotMeta, entry_kind, entry_position
from consensus.raft.membership import read_texts
from consensus.sendable import as_received
from node.io.config.plugins import is_plugin
from node.replica.output_check import MessageCheck
from sim.virtual import step as actions
from sim.virtual import subjects
from sim.virtual.cores import CoreHost
from sim.virtual.determinism.streams import Streams
from sim.virtual.plan import Plan
from sim.virtual.records.chronicle import Chronicle, Commit
from sim.virtual.records.votes import casts_vote
from sim.virtual.step import Step
from sim.virtual.walks.rules import Rules

STEP_US: Final = 200
"""The time between two steps, unless the second one waits for a timer."""
HORIZON_US: Final = 86_400_000_000
"""A deadline more than a day ahead never comes. Some cores have a large number of their own in place of `NEVER`."""
_WITH_DIGEST: Final = (EntryKind.DIGEST, EntryKind.CHECKPOINT)


@dataclass(slots=True, eq=False)
class Letter:
    """A message that has left its sender. `sent` and `number` are as in `Step`."""

    sender: str
    receiver: str
    message: Any
    sent: int
    number: int
    deliveries: int = 0


class WalkHost(CoreHost[Core]):
    view: CoreView
    """The view after the latest input."""
    abilities: CoreAbilities

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.index = 0
        """The last entry that the core has handed out."""
        self.reads: set[int] = set()
        """The tokens of the read barriers in progress."""
        self.votes: list[tuple[int, CoreView]] = []
        """(ticket, view) of the votes that still wait for the disk."""
        self.fetched: SnapshotMeta | None = None
        """The snapshot that the core has asked for."""
        self.resigned = False

    @property
    def takes_writes(self) -> bool:
        """Whether the node leads, or its protocol needs no leader for that."""
        return self.view.role in ("leader", "replica")


class Walk:
    """The cores of a plan. Each method that takes a step may raise Broken, or any exception of a core."""

    def __init__(self, plan: Plan, chronicle: Chronicle | None = None) -> None:
        self.plan = plan
        self.protocol = subjects.protocol(plan.protocol)
        self.names = plan.node_names
        self.hosts = {name: WalkHost(name) for name in self.names}
        self.chronicle = chronicle or Chronicle()
        self.rules = Rules(self.chronicle)
        self.now = 0
        self.steps: list[Step] = []
        self.posted: list[Letter] = []
        """New letters, until whoever chooses the steps takes them."""
        self._at = 0
        self._letters: dict[tuple[str, str, str], list[Letter]] = defaultdict(list)
        """(sender, receiver, name of the class) -> all such letters, oldest first."""
        self._streams = Streams(plan.seed)
        self._checks = {name: MessageCheck(name, self.names) for name in self.names if is_plugin(plan.protocol)}

    def begin(self) -> None:
        """Start all nodes with empty disks."""
        for host in self.hosts.values():
            self._boot(host)

    def has_timer(self, host: WalkHost) -> bool:
        return host.up.deadline < self.now + HORIZON_US

    # ----------------------------------------------------------------------------------------------------- taking steps

    def act(self, action: str, host: WalkHost, number: int = 0, voters: tuple[str, ...] = ()) -> None:
        """Take a new step, if it is possible now."""
        at = self.now + STEP_US
        if action == actions.TIMEOUT and self.has_timer(host):
            at = max(at, math.ceil(host.up.deadline))
        self.repeat(Step(at, action, host.name, number, voters=voters))

    def deliver(self, letter: Letter, at: int | None = None) -> None:
        """Take the step that delivers a letter."""
        if at is None:
            at = self.now + STEP_US
        message, host = letter.message, self.hosts[letter.receiver]
        self._begin_step(Step(at, actions.DELIVER, host.name, letter.number, letter.sender, type(message).__name__, letter.sent))
        letter.deliveries += 1
        if self._checks:
            message = as_received(message)  # the core may keep a list of it and change that, before the letter arrives again
        host.up.receive(letter.sender, message, self.now, host.out)
        self._carry_out(host)

    def repeat(self, step: Step) -> None:
        """Take a step of a plan. If other steps were removed or the code has changed, it may be impossible, and is left out."""
        host = self.hosts[step.node]
        if step.action == actions.DELIVER:
            if letter := self._letter_of(step):
                self.deliver(letter, step.at)
        elif self.is_possible(step):
            self._begin_step(step)
            _ACTIONS[step.action](self, host, step)

    def _letter_of(self, step: Step) -> Letter | None:
        """Returns the letter that a step names. Failing that, the newest of its kind stands in, which lets walks shrink."""
        letters = self._letters[step.sender, step.node, step.message]
        for letter in reversed(letters):
            if letter.sent == step.sent and letter.number == step.number:
                return letter
        if letters and not letters[-1].deliveries:
            return letters[-1]
        return None

    def is_possible(self, step: Step) -> bool:
        """Whether `repeat` would take this step now."""
        host = self.hosts[step.node]
        match step.action:
            case actions.DELIVER:
                return self._letter_of(step) is not None
            case actions.SYNC:
                return bool(host.writes)
            case actions.TIMEOUT:
                return self.has_timer(host)
            case actions.SNAPSHOT:
                if host.abilities.snapshots_at_checkpoints or self.protocol.byzantine:
                    return False
                return host.index > (host.snapshot.index if host.snapshot else 0)
            case actions.INSTALL:
                return host.fetched is not None
            case actions.MEMBERS:
                return host.abilities.member_changes is not None
        return True

    def time_of(self, step: Step) -> int:
        """Returns when a step happens if it is the next one."""
        earliest = max(self.now + STEP_US, step.at)
        if step.action == actions.TIMEOUT:
            return max(earliest, math.ceil(self.hosts[step.node].up.deadline))
        return earliest

    def _begin_step(self, step: Step) -> None:
        self.steps.append(step)
        self._at = step.at
        self.now = self.time_of(step)

    # ---------------------------------------------------------------------------------------------------------- actions

    def _timeout(self, host: WalkHost, step: Step) -> None:
        host.up.timeout(self.now, host.out)
        self._carry_out(host)

    def _sync(self, host: WalkHost, step: Step) -> None:
        before = host.synced
        self._post(host, host.sync(host.writes[min(step.number, len(host.writes)) - 1]))
        if host.synced > before:  # a write that only replaces the journal has no ticket of its own
            host.up.persisted(host.synced, self.now, host.out)
            self._carry_out(host)

    def _restart(self, host: WalkHost, step: Step) -> None:
        host.crash()
        self._boot(host)

    def _propose(self, host: WalkHost, step: Step) -> None:
        payloads = [self._payload(host, f"{step.at}.{place}") for place in range(max(step.number, 1))]
        if host.up.propose(payloads.copy(), self.now, host.out) is not None:
            self.rules.refused.update(payload for _, payload in payloads)
        self._carry_out(host)

    def _payload(self, host: WalkHost, name: str) -> tuple[int, bytes]:
        if self.protocol.new_request is not None:
            return self.protocol.new_request(self.names, self.plan, self._streams.fresh(name))
        return int(EntryKind.BLOCK), f"write {name} at {host.name}".encode()

    def _read(self, host: WalkHost, step: Step) -> None:
        token = self.rules.begin_read()
        host.reads.add(token)
        host.up.read(token, self.now, host.out, False)
        self._carry_out(host)

    def _snapshot(self, host: WalkHost, step: Step) -> None:
        past = host.abilities.past_members
        members = self.names if past is None else past.members_at(host.index)
        term = entry_position(self.chronicle.commits[host.index - 1].entry)[1]
        digest = _digest(host.index)
        host.snapshot = SnapshotMeta(host.index, term, digest, tuple(members), digest, size=1)
        host.up.snapshot_taken(host.snapshot, self.now, host.out)
        self._replace_journal(host)

    def _install(self, host: WalkHost, step: Step) -> None:
        meta, host.fetched = host.fetched, None
        if meta is not None and meta.index > host.index:
            host.snapshot, host.index = meta, meta.index
            host.up.snapshot_installed(meta, self.now, host.out)
            self._replace_journal(host)

    def _replace_journal(self, host: WalkHost) -> None:
        self._carry_out(host)
        host.write(host.up.state_records(), replaces=True)

    def _resign(self, host: WalkHost, step: Step) -> None:
        """Resign, or undo that."""
        host.resigned = not host.resigned
        if host.resigned:
            host.up.resign(self.now, host.out)
        else:
            host.up.rejoin(self.now, host.out)
        self._carry_out(host)

    def _members(self, host: WalkHost, step: Step) -> None:
        assert host.abilities.member_changes is not None
        with suppress(ValueError):  # by the contract, this is how a core rejects a change
            host.abilities.member_changes.change_members(read_texts(step.voters), self.now, host.out)
        self._carry_out(host)

    def _boot(self, host: WalkHost) -> None:
        rng = self._streams.fresh(f"walk/{host.name}/{host.life}")
        core = self.protocol.core(host.name, self.names, rng, self.plan)
        core.recover(host.disk.copy(), host.snapshot)
        view = core.observe()
        if host.life:
            self.chronicle.note_restart(self.now, host.view, view)
        host.boot(core)
        host.view, host.abilities = view, CoreAbilities(core)
        host.index = host.snapshot.index if host.snapshot else 0
        host.reads, host.votes = set(), []
        host.fetched, host.resigned = None, False
        if host.abilities.priority is not None:
            host.abilities.priority.set_priority(1)
        core.start(self.now, host.out)
        host.view = core.observe()  # a vote that is there from the start is no new one
        self._carry_out(host)

    # ----------------------------------------------------------------------------------------------------------- output

    def _carry_out(self, host: WalkHost) -> None:
        """Check the output of a core, and do with it what a replica does."""
        out = host.out
        before, view = host.view, host.up.observe()
        host.view = view
        if view.last_index < before.last_index:
            self.chronicle.note_truncation(self.now, before, view)
        self.rules.check_view(self.now, view)
        if casts_vote(before, view):
            self.rules.check_vote(view)
            # A sole member asks nobody for a vote, so whatever it sends is about something else.
            leaves_at_once = bool(out.now) and not out.wait and view.members != (view.node,)
            host.votes.append((0 if leaves_at_once else out.ticket, view))
        while host.votes and host.votes[0][0] <= host.synced:
            self.rules.votes.bind(host.votes.pop(0)[1])
        if out.records:
            if host.abilities.promises is not None:
                out.records.append(host.abilities.promises.promise())
            host.write(out.records)
        if out.now:
            self._post(host, out.now)
        if out.wait and not host.hold():
            self._post(host, out.wait)
        if out.install is not None:
            host.fetched = out.install[1]
        elif out.lender is not None:
            host.fetched = self.hosts[out.lender].snapshot
        digests = self._apply(host) if out.committed else ()
        if self.protocol.changes_members and host.index == view.last_index:
            self.rules.check_members(view)
        for token, index in out.reads:
            if token in host.reads:  # a replica ignores any other
                host.reads.remove(token)
                self.rules.check_read(host.name, token, max(index, host.index))
        for token, _ in out.refused_reads:
            host.reads.discard(token)
        out.clear()
        for index in digests:
            host.up.applied(index, _digest(index), self.now, out)
            self._carry_out(host)

    def _apply(self, host: WalkHost) -> list[int]:
        """Check the entries that a core hands out. Returns the indexes of those that ask for a digest."""
        digests = []
        for entry in host.out.committed:
            self.rules.check_commit(Commit(self.now, host.name, host.view.term, entry), host.index)
            host.index += 1
            if entry_kind(entry) in _WITH_DIGEST:
                digests.append(host.index)
        return digests

    def _post(self, host: WalkHost, messages: list[tuple[str, Any]]) -> None:
        if self._checks:
            messages = self._checks[host.name].received(messages)
        for receiver, message in messages:
            alike = self._letters[host.name, receiver, type(message).__name__]
            number = alike[-1].number + 1 if alike and alike[-1].sent == self._at else 0
            letter = Letter(host.name, receiver, message, self._at, number)
            alike.append(letter)
            self.posted.append(letter)


def _digest(index: int) -> bytes:
    """Stands in for the hash of the state after an entry, which is the same on all nodes."""
    return index.to_bytes(32, "big")


_ACTIONS: Final[dict[str, Callable[[Walk, WalkHost, Step], None]]] = {
    actions.TIMEOUT: Walk._timeout,
    actions.SYNC: Walk._sync,
    actions.RESTART: Walk._restart,
    actions.PROPOSE: Walk._propose,
    actions.READ: Walk._read,
    actions.SNAPSHOT: Walk._snapshot,
    actions.INSTALL: Walk._install,
    actions.RESIGN: Walk._resign,
    actions.MEMBERS: Walk._members,
}
