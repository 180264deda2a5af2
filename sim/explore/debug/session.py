"""Carries out the commands of the debugger on a simulated run, and decides after each event whether the run must stop."""

import itertools
import operator
from collections.abc import Callable, Hashable
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from consensus import wire
from node.wording import counted
from sim.explore.coverage import mark_places
from sim.explore.debug import language, views
from sim.explore.debug.language import LEADER, Argument, Command, CommandError, Condition, FieldCondition, Names, Occurrence, Time
from sim.explore.debug.paused_run import PausedRun
from sim.explore.debug.views import EntryLog, numbers
from sim.explore.replay import verdict_lines
from sim.explore.request import Request
from sim.report.facts import describe_moment, seconds
from sim.report.logs.watch import LogWatch
from sim.virtual.plan import Plan
from sim.virtual.records.trace import Moment

ENTRIES: Final = 8
"""How many log entries `show NODE` lists."""


@dataclass(slots=True)
class Answer:
    """What a command has found, as text and for JSON output."""

    lines: list[str] = field(default_factory=list)
    data: dict[str, Any] = field(default_factory=dict)


class Session:
    """A run with its breakpoints. To go back, the plan is run again up to an earlier event: the same plan always gives the same
    run."""

    def __init__(self, request: Request, plan: Plan) -> None:
        """Raises PluginError or FaultError if the plan cannot be run."""
        self._request, self._plan = request, plan
        self._breakpoints: dict[int, Condition] = {}
        self._numbers = itertools.count(1)
        self._open()
        world = self._run.world
        self.names = Names(world.names, world.network.clients, mark_places(plan.protocol))
        self.ended = False
        """Whether the user has left the debugger."""

    def _open(self) -> None:
        self._run = PausedRun(self._request, self._plan)
        self._entries = EntryLog(self._run)
        self._watch = LogWatch(self._run.world)

    def execute(self, command: Command) -> Answer:
        """Carry out a command. Raises CommandError if that is impossible, and KeyboardInterrupt after Ctrl-C. In both cases, the
        session can go on."""
        answer: Answer = getattr(self, f"do_{command.name}")(command.argument)
        return answer

    def close(self) -> None:
        self._run.close()

    def where(self) -> Answer:
        """Returns the latest event with its time, and the result of the run if it has ended."""
        run = self._run
        shows = self._described(run.position)
        lines = [f"event {run.position:,} at {seconds(run.timeline.now)} s" if run.position else "before the first event", *shows]
        data: dict[str, Any] = {"event": run.position, "at": run.timeline.now, "shows": shows}
        if run.result is not None:
            lines += verdict_lines(run.result)
            data |= {name: getattr(run.result, name) for name in ("outcome", "oracle", "text", "nodes")}
        return Answer(lines, data)

    # ------------------------------------------------------------------------------------------------ moving in time

    def _advance(self, must_stop: Callable[[], bool], with_breakpoints: bool = True) -> Answer:
        """Continue until `must_stop()` is true after an event, or to a breakpoint."""
        if self._run.result is not None:
            raise CommandError("the run has ended; `back` and `goto` go to earlier events")
        triggers = {number: Trigger(condition, self._run) for number, condition in self._breakpoints.items()}
        reached: list[int] = []

        def stops() -> bool:
            reached[:] = [number for number, trigger in triggers.items() if trigger.has_fired()]
            return must_stop() or bool(reached)

        self._run.advance(stops if with_breakpoints else must_stop)
        answer = self.where()
        if reached:
            answer.lines.insert(0, f"breakpoint {', '.join(map(str, reached))}")
            answer.data["breakpoints"] = reached
        return answer

    def _restart(self) -> None:
        self._run.close()
        self._open()

    def do_run(self, _argument: Argument) -> Answer:
        return self._advance(lambda: False)

    def do_step(self, count: int) -> Answer:
        end = self._run.position + count
        return self._advance(lambda: self._run.position >= end)

    def do_next(self, node: str) -> Answer:
        run = self._run
        return self._advance(lambda: any(node in (moment.node, moment.peer) for moment in run.moments(run.position)))

    def do_until(self, condition: Condition) -> Answer:
        trigger = Trigger(condition, self._run)
        trigger.refuse_if_true()
        return self._advance(trigger.has_fired)

    def do_goto(self, event: int) -> Answer:
        if event < self._run.position:
            self._restart()
        if event == self._run.position:
            return self.where()
        return self._advance(lambda: self._run.position >= event, with_breakpoints=False)

    def do_back(self, argument: int | Condition) -> Answer:
        now = self._run.position
        earlier = now - argument if isinstance(argument, int) else self._last_before(now, argument)
        if earlier > 0:
            return self.do_goto(earlier)
        self._restart()
        return self.where()

    def _last_before(self, event: int, condition: Condition) -> int:
        """Returns the number of the last event before `event` with which the condition became true. Leaves the run at `event`.
        Raises CommandError if there was none."""
        self._restart()
        run, trigger, found = self._run, Trigger(condition, self._run), 0

        def stops() -> bool:
            nonlocal found
            if run.position >= event:
                return True
            if trigger.has_fired():
                found = run.position
            return False

        run.advance(stops)
        if not found:
            raise CommandError(f"it never became true before event {event:,}; you are at that event again")
        return found

    # -------------------------------------------------------------------------------------------------- breakpoints

    def do_break(self, condition: Condition | None) -> Answer:
        if condition is not None:
            self._breakpoints[next(self._numbers)] = Trigger(condition, self._run).condition
        found = {number: str(one) for number, one in self._breakpoints.items()}
        lines = [f"breakpoint {number}: {text}" for number, text in found.items()]
        return Answer(lines or ["there are no breakpoints"], {"breakpoints": found})

    def do_delete(self, number: int) -> Answer:
        if self._breakpoints.pop(number, None) is None:
            known = ", ".join(map(str, self._breakpoints)) or "none"
            raise CommandError(f"no breakpoint {number}; there are: {known}")
        return self.do_break(None)

    # ------------------------------------------------------------------------------------------------------ looking

    def do_show(self, node: str) -> Answer:
        run = self._run
        if not node:
            states = [views.state_of(run, name) for name in run.world.names]
            return Answer(views.table(run, self._watch), {"nodes": states, "faults": list(views.faults(run))})
        entries = self._entries.last(node, ENTRIES)
        lines = views.detail(run, node)
        lines += ["last entries:", *(f"  {entry}" for entry in entries)] if entries else ["no entries"]
        messages = self.do_messages(node)
        lines += ["messages in flight:", *(f"  {line}" for line in messages.lines)]
        return Answer(lines, {**views.state_of(run, node), "entries": [entry.as_json() for entry in entries], **messages.data})

    def do_messages(self, node: str) -> Answer:
        found = [one for one in views.in_flight(self._run) if node in ("", one.source, one.dest)]
        lines = [one.line(self._run.timeline.now) for one in found] or ["none"]
        lost = [one for one in views.lost(self._run) if node in ("", one.source, one.dest)]
        if lost:
            lines.append(f"The walk never delivers {counted(len(lost), 'other message')}.")
        return Answer(lines, {"messages": [asdict(one) for one in found], "lost": [asdict(one) for one in lost]})

    def do_events(self, count: int) -> Answer:
        position = self._run.position
        lines, rows = [], []
        for event in range(max(1, position - count + 1), position + 1):
            at, shows = self._run.moments(event)[-1].at, self._described(event)
            lines.append(f"{event:>7,}  {seconds(at)}  {'; '.join(shows)}")
            rows.append({"event": event, "at": at, "shows": shows})
        return Answer(lines or ["none"], {"events": rows})

    def _described(self, event: int) -> list[str]:
        return [describe_moment(moment, sent_as(self._run, moment)) for moment in self._run.moments(event)]

    def do_entry(self, index: int) -> Answer:
        story, versions = self._entries.story(index), self._entries.versions(index)
        if not story:
            raise CommandError(f"there has been no entry {index} so far")
        lines = [f"{seconds(step.at)}  {step.node} {step.text}" for step in story]
        lines += ["now:", *(f"  {node}: {text}" for node, text in versions.items())]
        return Answer(lines, {"entry": index, "story": [asdict(step) for step in story], "now": versions})

    def do_help(self, name: str) -> Answer:
        lines = language.explain(name)
        return Answer(lines, {"help": lines})

    def do_quit(self, _argument: Argument) -> Answer:
        self.ended = True
        return Answer()


# ------------------------------------------------------------------------------------------------------------------- conditions

_RELATIONS: Final[dict[str, Callable[[int, int], bool]]] = {
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, "==": operator.eq, "!=": operator.ne,
}  # fmt: skip


class Trigger:
    """Detects when a condition becomes true in a run. Events before its creation do not count."""

    def __init__(self, condition: Condition, run: PausedRun) -> None:
        self._run = run
        if isinstance(condition, Time) and condition.relative:
            condition = Time(run.timeline.now + condition.us)
        self.condition = condition
        self._before = self._value()

    def refuse_if_true(self) -> None:
        """Raise CommandError if the condition is true already. It might never become true again, and the run would go on to its
        end."""
        if isinstance(self.condition, Time | FieldCondition) and self._before:
            now = seconds(self._run.timeline.now)
            raise CommandError(f"this is true already, at {now} s; `back until CONDITION` goes to where it became true")

    def has_fired(self) -> bool:
        """Whether the condition has become true with the latest event. Must be called once after each event."""
        value, before = self._value(), self._before
        self._before = value
        return bool(value) and value != before

    def _value(self) -> Hashable:
        """Returns a value that is false while the condition does not hold. For an `Occurrence`, each matching event gives a new
        value, so that two of them in a row both count."""
        condition, run = self.condition, self._run
        if isinstance(condition, Time):
            return run.timeline.now >= condition.us
        if isinstance(condition, FieldCondition):
            return self._compared(condition)
        if condition.kind == LEADER and run.world.protocol.leader is not None:
            # In this protocol, `CoreView.role` does not say which node leads.
            leader = run.world.leader()
            core = run.world.core(leader) if leader else None
            return (leader, core.observe().term) if core is not None and condition.party in ("", leader) else None
        return run.position if any(self._shows(moment, condition) for moment in run.moments(run.position)) else 0

    def _compared(self, condition: FieldCondition) -> bool:
        holds = _RELATIONS[condition.relation]
        world = self._run.world
        chosen = [condition.node] if condition.node else world.names
        found = (numbers(world, node).get(condition.field) for node in chosen)
        return any(number is not None and holds(number, condition.number) for number in found)

    def _shows(self, moment: Moment, condition: Occurrence) -> bool:
        if condition.party not in ("", moment.node, moment.peer):
            return False
        if condition.kind == LEADER:
            return moment.kind == "role" and moment.data["role"] == "leader"
        if moment.kind != condition.kind:
            return False
        text = describe_moment(moment, sent_as(self._run, moment))
        if condition.text in wire.kinds().values():  # or RequestVote would also stop at a RequestVoteReply
            return condition.text in text.split()
        return condition.text in text


def sent_as(run: PausedRun, moment: Moment) -> dict[str, object] | None:
    """If a message arrives or is dropped at this moment, returns the data that the trace recorded when it was sent. Otherwise
    returns None."""
    return run.sent.get(moment.data["id"]) if moment.kind in ("deliver", "drop") else None
