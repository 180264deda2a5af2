"""Carries out the steps of a walk. Towards a core it behaves like a replica."""

import math
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from consensus.core import NEVER, Core, CoreAbilities, CoreView, EntryKind, SnapshotMeta, entry_kind, entry_position
from consensus.raft.membership import read_texts
from consensus.sendable import as_received
from node.io.config.plugins import is_plugin
from node.replica.output_check import MessageCheck
from sim.virtual import step as actions
from sim.virtual import subjects
from sim.virtual.cores import CoreHost
from sim.virtual.determinism.streams import Streams
from sim.virtual.determinism.timeline import Clock
from sim.virtual.plan import Plan
from sim.virtual.records.chronicle import Chronicle, Commit
from sim.virtual.records.description import describe_core
from sim.virtual.records.votes import casts_vote
from sim.virtual.step import Step
from sim.virtual.walks.rules import Rules

STEP_US: Final = 200
"""The time between two steps, unless the second one names another."""
HORIZON_US: Final = 86_400_000_000
"""A deadline more than a day ahead never comes. Some cores have a large number of their own in place of `NEVER`."""
_WITH_DIGEST: Final = (EntryKind.DIGEST, EntryKind.CHECKPOINT)

SNAPSHOTS_TAKEN: Final = "snapshots in walks"
SNAPSHOTS_INSTALLED: Final = "installed snapshots in walks"
MEMBERS_CHANGED: Final = "changes of the members in walks"
HANDOVERS: Final = "handovers in walks"
READS_ANSWERED: Final = "reads in walks"
READS_ALONE: Final = "reads without a message in walks"
"""The keys of `Walk.counts`."""


@dataclass(slots=True, eq=False)
class Letter:
    """A message that has left its sender. `sent` and `number` are as in `Step`."""

    sender: str
    receiver: str
    message: Any
    sent: int
    number: int
    deliveries: int = 0

    def delivery(self, at: int) -> Step:
        """Returns the step that delivers it."""
        return Step(at, actions.DELIVER, self.receiver, self.number, self.sender, type(self.message).__name__, self.sent)


class WalkHost(CoreHost[Core]):
    view: CoreView
    """The view after the latest input."""
    abilities: CoreAbilities

    def __init__(self, name: str, clock: Clock | None) -> None:
        super().__init__(name)
        self.clock = clock
        """None if all clocks show the time of the walk."""
        self.index = 0
        """The last entry that the core has handed out."""
        self.members_checked = 0
        """The last entry at which its members were compared with those of other nodes, since its start."""
        self.reads: set[int] = set()
        """The tokens of the read barriers in progress."""
        self.votes: list[tuple[int, CoreView]] = []
        """(ticket, view) of the votes that still wait for the disk."""
        self.fetched: SnapshotMeta | None = None
        """The snapshot that the core has asked for."""
        self.resigned = False
        self.has_resigned = False
        """Whether it has been told to resign since its start."""

    def time(self, now: int) -> int:
        """Returns what the node's clock shows."""
        return now if self.clock is None else self.clock.read(now)

    @property
    def due(self) -> int:
        """When the core's deadline passes, in the time of the walk."""
        deadline = math.ceil(min(self.up.deadline, NEVER))
        return deadline if self.clock is None else self.clock.when(deadline)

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
        self._streams = Streams(plan.seed)
        self.hosts = {name: WalkHost(name, self._new_clock()) for name in self.names}
        self.chronicle = chronicle or Chronicle()
        self.rules = Rules(self.chronicle)
        self.now = 0
        self.steps: list[Step] = []
        self.posted: list[Letter] = []
        """New letters, until whoever chooses the steps takes them."""
        self.calm_from: int | None = None
        """Where the calm ending begins in `steps`, after the step `calm`."""
        self.counts: Counter[str] = Counter()
        """What has happened, for `RunResult.notes`."""
        self._successor = ""
        """The node to which a leader has agreed to hand over, until the next election."""
        self._at = 0
        self._letters: dict[tuple[str, str, str], list[Letter]] = defaultdict(list)
        """(sender, receiver, name of the class) -> all such letters, oldest first."""
        self._checks = {name: MessageCheck(name, self.names) for name in self.names if is_plugin(plan.protocol)}

    def _new_clock(self) -> Clock | None:
        return Clock(self._streams.of("clocks").randrange(10**9)) if self.plan.drift else None

    def begin(self) -> None:
        """Start all nodes with empty disks."""
        for host in self.hosts.values():
            self._boot(host)

    def has_timer(self, host: WalkHost) -> bool:
        return host.due < self.now + HORIZON_US

    @property
    def reads_answered(self) -> int:
        return self.counts[READS_ANSWERED]

    def latest_letters(self, sender: str, receiver: str) -> list[Letter]:
        """Returns the latest letter of each class on a link."""
        return [alike[-1] for key, alike in self._letters.items() if alike and key[:2] == (sender, receiver)]

    def explain(self) -> str:
        """Returns a line for each node."""
        return "\n".join([describe_core(host.view, host.index) for host in self.hosts.values() if host.life])

    # ----------------------------------------------------------------------------------------------------- taking steps

    def wait_until(self, at: int) -> None:
        """Let time pass before the next new step, as if all nodes were paused."""
        self.now = max(self.now, at)

    def act(self, action: str, host: WalkHost, number: int = 0, voters: tuple[str, ...] = ()) -> None:
        """Take a new step, if it is possible now."""
        at = self.now + STEP_US
        if action == actions.TIMEOUT and self.has_timer(host):
            at = max(at, host.due)
        self.repeat(Step(at, action, host.name, number, voters=voters))

    def deliver(self, letter: Letter, at: int | None = None) -> None:
        """Take the step that delivers a letter."""
        if at is None:
            at = self.now + STEP_US
        message, host = letter.message, self.hosts[letter.receiver]
        self._begin_step(letter.delivery(at))
        letter.deliveries += 1
        if self._checks:
            message = as_received(message)  # the core may keep a list of it and change that, before the letter arrives again
        host.up.receive(letter.sender, message, host.time(self.now), host.out)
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
            case actions.MOVE:
                return host.abilities.leadership is not None and bool(step.voters)
            case actions.CLOCK:
                return host.clock is not None
        return True

    def time_of(self, step: Step) -> int:
        """Returns when a step happens if it is the next one."""
        earliest = step.at if step.at > self.now else self.now + STEP_US
        if step.action == actions.TIMEOUT:
            return max(earliest, self.hosts[step.node].due)
        return earliest

    def _begin_step(self, step: Step) -> None:
        self.steps.append(step)
        self._at = step.at
        self.now = self.time_of(step)

    # ---------------------------------------------------------------------------------------------------------- actions

    def _timeout(self, host: WalkHost, step: Step) -> None:
        host.up.timeout(host.time(self.now), host.out)
        self._carry_out(host)

    def _sync(self, host: WalkHost, step: Step) -> None:
        before = host.synced
        self._post(host, host.sync(host.writes[min(step.number, len(host.writes)) - 1]))
        if host.synced > before:  # a write that only replaces the journal has no ticket of its own
            host.up.persisted(host.synced, host.time(self.now), host.out)
            self._carry_out(host)

    def _restart(self, host: WalkHost, step: Step) -> None:
        host.crash()
        self._boot(host)

    def _propose(self, host: WalkHost, step: Step) -> None:
        payloads = self.payloads_of(step)
        if host.up.propose(payloads.copy(), host.time(self.now), host.out) is not None:
            self.rules.refused.update(payload for _, payload in payloads)
        self._carry_out(host)

    def payloads_of(self, step: Step) -> list[tuple[int, bytes]]:
        """Returns what a step `propose` proposes."""
        return [self._payload(step.node, f"{step.at}.{place}") for place in range(max(step.number, 1))]

    def _payload(self, node: str, name: str) -> tuple[int, bytes]:
        if self.protocol.new_request is not None:
            return self.protocol.new_request(self.names, self.plan, self._streams.fresh(name))
        return int(EntryKind.BLOCK), f"write {name} at {node}".encode()

    def _read(self, host: WalkHost, step: Step) -> None:
        token = self.rules.begin_read()
        host.reads.add(token)
        host.up.read(token, host.time(self.now), host.out, False)
        if len(host.view.members) > 1 and any(answered == token for answered, _ in host.out.reads):
            self.counts[READS_ALONE] += 1
        self._carry_out(host)

    def _snapshot(self, host: WalkHost, step: Step) -> None:
        past = host.abilities.past_members
        members = self.names if past is None else past.members_at(host.index)
        term = entry_position(self.chronicle.commits[host.index - 1].entry)[1]
        digest = _digest(host.index)
        host.snapshot = SnapshotMeta(host.index, term, digest, tuple(members), digest, size=1)
        self.counts[SNAPSHOTS_TAKEN] += 1
        host.up.snapshot_taken(host.snapshot, host.time(self.now), host.out)
        self._replace_journal(host)

    def _install(self, host: WalkHost, step: Step) -> None:
        meta, host.fetched = host.fetched, None
        if meta is not None and meta.index > host.index:
            host.snapshot, host.index = meta, meta.index
            self.counts[SNAPSHOTS_INSTALLED] += 1
            host.up.snapshot_installed(meta, host.time(self.now), host.out)
            self._replace_journal(host)

    def _replace_journal(self, host: WalkHost) -> None:
        self._carry_out(host)
        host.write(host.up.state_records(), replaces=True)

    def _resign(self, host: WalkHost, step: Step) -> None:
        """Resign, or undo that."""
        host.resigned = not host.resigned
        if host.resigned:
            host.has_resigned = True
            host.up.resign(host.time(self.now), host.out)
        else:
            host.up.rejoin(host.time(self.now), host.out)
        self._carry_out(host)

    def _members(self, host: WalkHost, step: Step) -> None:
        assert host.abilities.member_changes is not None
        with suppress(ValueError):  # by the contract, this is how a core rejects a change
            host.abilities.member_changes.change_members(read_texts(step.voters), host.time(self.now), host.out)
        self._carry_out(host)

    def _move(self, host: WalkHost, step: Step) -> None:
        assert host.abilities.leadership is not None
        with suppress(ValueError):  # by the contract, this is how a core rejects a successor
            if host.abilities.leadership.move_leadership(step.voters[0], host.time(self.now)) is None:
                self._successor = step.voters[0]
        self._carry_out(host)

    def _clock(self, host: WalkHost, step: Step) -> None:
        assert host.clock is not None
        drifts = {actions.SLOW: -self.plan.drift, actions.FAST: self.plan.drift}
        host.clock.set_drift(drifts.get(step.number, 0), self.now)

    def _calm(self, host: WalkHost, step: Step) -> None:
        """What is under way is lost, because a replay could not tell it from what was lost long ago."""
        self.calm_from = len(self.steps)
        self.posted.clear()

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
        host.reads, host.votes, host.members_checked = set(), [], 0
        host.fetched = None
        host.resigned = host.has_resigned = False
        if host.abilities.priority is not None:
            host.abilities.priority.set_priority(1)
        core.start(host.time(self.now), host.out)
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
        if self._successor and view.role == "leader" and before.role != "leader":
            self.counts[HANDOVERS] += self._successor == host.name
            self._successor = ""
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
        if host.abilities.member_changes is not None:
            self._check_members(host, before)
        for token, index in out.reads:
            if token in host.reads:  # a replica ignores any other
                host.reads.remove(token)
                self.counts[READS_ANSWERED] += 1
                self.rules.check_read(host.name, token, max(index, host.index))
        for token, _ in out.refused_reads:
            host.reads.discard(token)
        out.clear()
        for index in digests:
            host.up.applied(index, _digest(index), host.time(self.now), out)
            self._carry_out(host)

    def _check_members(self, host: WalkHost, before: CoreView) -> None:
        view, past = host.view, host.abilities.past_members
        if view.role == "leader" and view.members != before.members:
            self.counts[MEMBERS_CHANGED] += 1
        if host.index == view.last_index:
            self.rules.check_members(view)
        if past is not None and host.index > host.members_checked:
            host.members_checked = host.index
            self.rules.check_past_members(host.name, host.index, past.members_at(host.index))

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
    actions.MOVE: Walk._move,
    actions.CLOCK: Walk._clock,
    actions.CALM: Walk._calm,
}
