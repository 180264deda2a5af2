"""Converts the moments of a simulated run (its recorded events) into spans and points for drawing, in one pass.

A moment describes a change, but a picture needs to know how long each state lasted. `build_story` matches sends with deliveries
or drops, restarts with crashes, and the start of faults with their end. It does not check the moments, and leaves none out. A
message that was neither delivered nor dropped is `open`. A further copy of a delivered message is a message of its own with
`copy` set.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sim.check.history import Operation
from sim.faults.fault import Fault
from sim.report.facts import RunFacts, Violation, clean, details
from sim.virtual.records.trace import Moment, Trace

_NAME: Final = 60
"""Maximum number of characters of a name: a message type, a role, or the reason for a drop."""


@dataclass(slots=True)
class Span:
    """A period [begin, end): a role (`name`, `term`), a downtime (`name` is the reason) or a pause of one node, or a phase of the
    whole run (`node` is empty)."""

    node: str
    begin: int
    end: int
    name: str = ""
    term: int = 0
    text: str = ""


@dataclass(slots=True)
class Message:
    """One message, or a further copy of it. `end`: when it was delivered or dropped; equals `sent` while it is open."""

    sent: int
    end: int
    source: str
    target: str
    name: str
    note: str
    outcome: str = "open"
    """`open`, `delivered` or `dropped`."""
    why: str = ""
    """Why it was dropped; empty if it was not."""
    fault: int | None = None
    """Number of the fault that dropped it; None if no fault did."""
    copy: bool = False


@dataclass(slots=True)
class Log:
    """The state of a node's log from time `at` on. `last`: index of the last entry. `durable`, `commit`, `applied`: index up to
    which the log is durable, committed and applied."""

    node: str
    at: int
    last: int
    durable: int
    commit: int
    applied: int


@dataclass(slots=True)
class DiskWork:
    """A write or a sync. `at`: when it was done. `took`: duration of a sync in microseconds; 0 for a write."""

    node: str
    at: int
    took: int
    text: str
    sync: bool


@dataclass(slots=True)
class Point:
    """An event at one time. `kind`: the kind of the moment (`sim.virtual.records.trace.KINDS`), such as `boot`, `event`, `mark`
    (a rarely taken branch of the code was taken), `bite` (a fault has an effect) or `violation`. `fault`: the number of the fault
    that has an effect."""

    at: int
    kind: str
    node: str
    name: str
    text: str
    fault: int | None = None


@dataclass(slots=True, kw_only=True)
class FaultBand:
    """A fault, the time it was active, and how often it had an effect (`effects`). `happened` is False if it was planned but
    never began."""

    number: int
    name: str
    text: str
    begin: int
    end: int
    effects: int
    happened: bool


@dataclass(slots=True, kw_only=True)
class Story:
    """Everything that is drawn of a run. Lists are ordered by time; `power` is first ordered by domain."""

    begin: int
    end: int
    violation: Violation | None
    roles: list[Span] = field(default_factory=list)
    downs: list[Span] = field(default_factory=list)
    pauses: list[Span] = field(default_factory=list)
    phases: list[Span] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    logs: list[Log] = field(default_factory=list)
    disks: list[DiskWork] = field(default_factory=list)
    points: list[Point] = field(default_factory=list)
    faults: list[FaultBand] = field(default_factory=list)
    power: list[tuple[str, int, int, bool]] = field(default_factory=list)
    """(power domain, begin, end, whether all of its nodes were without power). The nodes of a domain have a common power
    supply."""
    commits: list[tuple[int, int]] = field(default_factory=list)
    """(index, when any node first knew that it was committed). Both increase."""

    def committed_at(self, index: int) -> int | None:
        """Return when any node first knew that entry `index` was committed, or None."""
        place = bisect_left(self.commits, (index, -1))
        return self.commits[place][1] if place < len(self.commits) else None


def build_story(trace: Trace, history: Sequence[Operation], schedule: Sequence[Fault], facts: RunFacts) -> Story:
    """Convert a run to a story. `schedule`: the planned faults. Moments may name senders and receivers that `facts` does not
    list, such as clients."""
    moments = trace.moments
    times = [moment.at for moment in moments]
    times += [operation.invoke for operation in history]
    times += [operation.returned for operation in history if operation.returned is not None]
    if facts.violation is not None:
        times.append(facts.violation.at)
    begin = min(0, *times) if times else 0
    story = Story(begin=begin, end=max([*times, begin + 1]), violation=facts.violation)
    _StoryBuilder(story, facts).run(moments, schedule)
    return story


class _StoryBuilder:
    """Processes the moments in one pass. `on_<kind>` handles one kind of moment; a kind without such a method becomes a
    point."""

    def __init__(self, story: Story, facts: RunFacts) -> None:
        self._story = story
        self._facts = facts
        self._roles: dict[str, Span] = {}
        self._downs: dict[str, Span] = {}
        self._sent: dict[Any, Message] = {}
        self._faults: dict[int, FaultBand] = {}
        self._effects: dict[int, int] = {}
        self._commit = 0
        self._violation_nodes: tuple[str, ...] = ()

    def run(self, moments: Sequence[Moment], schedule: Sequence[Fault]) -> None:
        story = self._story
        for moment in moments:
            getattr(self, f"on_{moment.kind}", self.on_other)(moment)
        for span in [*self._roles.values(), *self._downs.values(), *story.phases[-1:]]:
            span.end = story.end
        self._complete_faults(schedule)
        story.power = _dark(story.downs, self._facts.domains)
        story.messages.sort(key=lambda message: message.sent)
        if story.violation is None:
            reported = next((point for point in story.points if point.kind == "violation"), None)
            if reported is not None:
                story.violation = Violation(reported.name, reported.at, reported.text, self._violation_nodes)

    def _complete_faults(self, schedule: Sequence[Fault]) -> None:
        for fault in schedule:
            band = self._faults.get(fault.number)
            if band is None:
                self._faults[fault.number] = FaultBand(
                    number=fault.number,
                    name=clean(fault.kind),
                    text=clean(fault),
                    begin=fault.at,
                    end=fault.until,
                    effects=0,
                    happened=False,
                )
            else:
                band.text = clean(fault)
        for band in self._faults.values():
            band.effects = self._facts.effects.get(band.number, self._effects.get(band.number, 0))
            if band.end < band.begin:
                band.end = self._story.end
        self._story.faults = sorted(self._faults.values(), key=lambda band: (band.begin, band.number))

    def on_other(self, moment: Moment) -> None:
        name = moment.data.get("name", moment.kind)
        self._point(moment, name, details(moment.data, ("name",)))

    def _point(self, moment: Moment, name: Any, text: str, fault: int | None = None) -> None:
        self._story.points.append(Point(moment.at, moment.kind, moment.node, clean(name), clean(text), fault))

    def on_send(self, moment: Moment) -> None:
        data = moment.data
        name, note = clean(data.get("message", "message"), _NAME), clean(data.get("note") or "")
        message = Message(moment.at, moment.at, moment.node, moment.peer, name, note)
        self._story.messages.append(message)
        if data.get("id") is not None:
            self._sent[data["id"]] = message

    def _ended(self, moment: Moment) -> Message:
        """Return the message that a `deliver` or `drop` ends. If the message has already ended, creates a further copy of
        it."""
        first = self._sent.get(moment.data.get("id"))
        if first is not None and first.outcome == "open":
            return first
        name = first.name if first else clean(moment.data.get("message", "message"), _NAME)
        note = first.note if first else clean(moment.data.get("note") or "")
        sent = first.sent if first else moment.at
        message = Message(sent, moment.at, moment.node, moment.peer, name, note, copy=first is not None)
        self._story.messages.append(message)
        return message

    def on_deliver(self, moment: Moment) -> None:
        message = self._ended(moment)
        message.end, message.outcome = moment.at, "delivered"

    def on_drop(self, moment: Moment) -> None:
        message = self._ended(moment)
        message.end, message.outcome = moment.at, "dropped"
        message.why, message.fault = clean(moment.data.get("why", ""), _NAME), moment.data.get("fault")

    def _end_role(self, moment: Moment) -> None:
        span = self._roles.pop(moment.node, None)
        if span is not None:
            span.end = moment.at

    def on_role(self, moment: Moment) -> None:
        data = moment.data
        role, term, leader = (clean(data.get("role", ""), _NAME), int(data.get("term") or 0), data.get("leader"))
        text = f"leader {clean(leader)}" if leader else ""
        if moment.node in self._downs:
            self._point(moment, f"{role} in term {term} while down", text)
            return
        now = self._roles.get(moment.node)
        if now is not None and (now.name, now.term) == (role, term):
            # Only the leader changed: extend the current span and show the new leader.
            now.text = text or now.text
            return
        self._end_role(moment)
        span = Span(moment.node, moment.at, moment.at, role, term, text)
        self._roles[moment.node] = span
        self._story.roles.append(span)

    def on_log(self, moment: Moment) -> None:
        last, durable, commit, applied = (
            int(moment.data.get(name) or 0) for name in ("last_index", "durable_index", "commit_index", "applied_index")
        )
        self._story.logs.append(Log(moment.node, moment.at, last, durable, commit, applied))
        if commit > self._commit:
            self._commit = commit
            self._story.commits.append((commit, moment.at))

    def on_write(self, moment: Moment) -> None:
        self._story.disks.append(DiskWork(moment.node, moment.at, 0, details(moment.data), False))

    def on_sync(self, moment: Moment) -> None:
        took = int(moment.data.get("took") or 0)
        text = details(moment.data, ("took",))
        self._story.disks.append(DiskWork(moment.node, moment.at, took, text, True))

    def on_boot(self, moment: Moment) -> None:
        self._end_role(moment)
        span = self._downs.pop(moment.node, None)
        if span is not None:
            span.end = moment.at
        life = moment.data.get("life")
        self._point(moment, "boot" if life is None else f"boot, life {life}", details(moment.data, ("life",)))

    def on_down(self, moment: Moment) -> None:
        self._end_role(moment)
        if moment.node in self._downs:
            # The node is already down. Show what happens now, such as a power cut, as a point and not as a second downtime.
            self._point(moment, clean(moment.data.get("why", "down")), details(moment.data, ("why",)))
            return
        why, text = clean(moment.data.get("why", "down")), details(moment.data, ("why",))
        span = Span(moment.node, moment.at, moment.at, why, 0, text)
        self._downs[moment.node] = span
        self._story.downs.append(span)

    def on_pause(self, moment: Moment) -> None:
        if moment.data.get("until") == moment.at:  # the process was resumed
            for span in self._story.pauses:
                if span.node == moment.node:
                    span.end = min(span.end, moment.at)
            return
        until = min(int(moment.data.get("until") or self._story.end), self._story.end)
        self._story.pauses.append(Span(moment.node, moment.at, max(until, moment.at), "paused"))

    def on_fault(self, moment: Moment) -> None:
        data = moment.data
        number = int(data.get("number") or 0)
        name, text = clean(data.get("name", "fault")), clean(data.get("text") or "")
        # An end before the beginning means that the fault is still active.
        self._faults[number] = FaultBand(
            number=number, name=name, text=text, begin=moment.at, end=moment.at - 1, effects=0, happened=True
        )

    def on_calm(self, moment: Moment) -> None:
        band = self._faults.get(int(moment.data.get("number") or 0))
        if band is not None:
            band.end = moment.at

    def on_bite(self, moment: Moment) -> None:
        number = int(moment.data.get("number") or 0)
        self._effects[number] = self._effects.get(number, 0) + 1
        text = details(moment.data, ("number",))
        self._point(moment, f"fault #{number} takes effect", text, number)

    def on_phase(self, moment: Moment) -> None:
        if self._story.phases:
            self._story.phases[-1].end = moment.at
        name, text = clean(moment.data.get("name", "")), clean(moment.data.get("text") or "")
        self._story.phases.append(Span("", moment.at, moment.at, name, 0, text))

    def on_violation(self, moment: Moment) -> None:
        if not self._violation_nodes:
            self._violation_nodes = tuple(moment.data.get("nodes") or ([moment.node] if moment.node else ()))
        self._point(moment, moment.data.get("oracle", "violation"), clean(moment.data.get("text", "")))


def _dark(downs: Sequence[Span], domains: Mapping[str, str]) -> list[tuple[str, int, int, bool]]:
    """Return the periods in which at least one node of a domain had no power, as in `Story.power`. Periods in which all nodes of
    the domain had no power are separate from those in which only some nodes were affected."""
    dark: list[tuple[str, int, int, bool]] = []
    for domain in dict.fromkeys(domains.values()):
        members = sum(1 for other in domains.values() if other == domain)
        changes: list[tuple[int, int]] = []
        for span in downs:
            if span.name == "power" and domains.get(span.node) == domain and span.end > span.begin:
                changes += [(span.begin, 1), (span.end, -1)]
        count, since = 0, 0
        for at, change in sorted(changes):
            if count and at > since:
                whole = count == members
                if dark and dark[-1][0] == domain and dark[-1][2] == since and dark[-1][3] == whole:
                    dark[-1] = (domain, dark[-1][1], at, whole)
                else:
                    dark.append((domain, since, at, whole))
            count, since = count + change, at
    return dark
