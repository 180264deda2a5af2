"""A walk that writes a trace for the reports, and tells each step in a sentence."""

from typing import Any, Final

from consensus.core import CoreView, entry_position
from node.wording import counted
from sim.virtual import step as actions
from sim.virtual.plan import Plan
from sim.virtual.records.observers import Observers
from sim.virtual.records.trace import Trace, note_of
from sim.virtual.step import Step
from sim.virtual.walks.walk import Letter, Walk, WalkHost

TOLD_OF_ENDING: Final = 60
"""So many steps of a calm ending are told in `lines`. One that stalls repeats itself thousands of times."""
_FURTHER_STEPS: Final = "(the debugger and the trace have the further steps)"


class TracedWalk(Walk):
    """`lines` has a line for each step, and below it an indented one with the node's response.

    Of `observers`, it calls the hooks `recovered`, `recorded` and `entered`, with a `WalkHost` in place of a `Host`."""

    def __init__(self, plan: Plan, trace: Trace, observers: Observers | None = None) -> None:
        super().__init__(plan)
        self._observers = observers or Observers()
        self.lines: list[str] = []
        self._trace = trace
        self._sent: dict[Letter, tuple[int, int]] = {}
        """Letter -> its number in the trace, and when it was sent."""
        self._shown: dict[str, str] = {}
        """Node -> its state, as last told."""
        self._roles: dict[str, tuple[str, int, str | None]] = {}
        """Node -> its role, term and leader, as the trace has them."""

    def under_way(self) -> list[tuple[Letter, int | None]]:
        """Returns each letter that a later step of the plan delivers, with the earliest time of that step, in their order. The
        letters that have never arrived, and never will, follow with None."""
        if self.calm_from is not None:
            began = self.steps[self.calm_from - 1].at
            return [(one, self.now if one.sent > began else None) for one in self._sent if not one.deliveries]
        letters = {(one.sender, one.receiver, type(one.message).__name__, one.sent, one.number): one for one in self._sent}
        coming: list[tuple[Letter, int | None]] = []
        for step in self.plan.walk or ():
            letter = letters.get((step.sender, step.node, step.message, step.sent, step.number))
            if letter is not None and step.at > self._at:
                coming.append((letter, step.at))
        arriving = {letter for letter, _ in coming}
        return coming + [(letter, None) for letter in self._sent if not letter.deliveries and letter not in arriving]

    def tell_losses(self) -> None:
        """At the end of the walk, show the messages that never arrived as lost."""
        for letter, (number, sent) in self._sent.items():
            if not letter.deliveries:
                name = type(letter.message).__name__
                self._trace.tell(sent, "drop", letter.sender, letter.receiver, id=number, message=name, why="lost", fault=None)
        self._trace.moments.sort(key=lambda moment: moment.at)

    def _begin_step(self, step: Step) -> None:
        super()._begin_step(step)
        host, tell = self.hosts[step.node], self._trace.tell
        text = self._tell_delivery(step) if step.action == actions.DELIVER else _describe(step, host, self.plan.drift)
        if step.action == actions.SYNC:
            tell(self.now, "sync", host.name, file="journal", took=0)
        elif step.action == actions.RESTART:
            tell(self.now, "down", host.name, why="power", unsynced=host.unsynced_bytes)
        elif step.action == actions.CALM:
            tell(self.now, "phase", name="healed", text=text)
        elif step.action != actions.DELIVER:
            tell(self.now, "event", host.name, name=step.action, text=text)
        if step.action == actions.CALM:
            self._tell(f"{self.now / 1e6:.6f} s: {text}")
        else:
            self._tell(f"{self.now / 1e6:.6f} s: {host.name} {text}")

    def _tell(self, line: str) -> None:
        in_ending = 0 if self.calm_from is None else len(self.steps) - self.calm_from
        if in_ending <= TOLD_OF_ENDING:
            self.lines.append(line)
        elif self.lines[-1] != _FURTHER_STEPS:
            self.lines.append(_FURTHER_STEPS)

    def _tell_delivery(self, step: Step) -> str:
        letter = self._letter_of(step)
        assert letter is not None
        number, sent = self._sent[letter]
        self._trace.tell(self.now, "deliver", letter.sender, letter.receiver, id=number)
        verb = "receives once more" if letter.deliveries else "receives"
        return f"{verb} {step.message}({note_of(letter.message)}), which {letter.sender} sent at {sent / 1e6:.6f} s"

    def _boot(self, host: WalkHost) -> None:
        self._trace.tell(self.now, "boot", host.name, life=host.life + 1)
        self._shown.pop(host.name, None)
        self._roles.pop(host.name, None)
        for hook in self._observers.recovered:
            hook(host, host.disk)
        super()._boot(host)

    def _carry_out(self, host: WalkHost) -> None:
        # This comes before the checks, so that the last line shows the output that has broken a rule.
        view, out = host.up.observe(), host.out
        effects = []
        if self._shown.get(host.name) != (state := _state(view)):
            self._shown[host.name] = state
            effects.append(state)
        if self._roles.get(host.name) != (role := (view.role, view.term, view.leader)):
            self._roles[host.name] = role
            self._trace.tell(self.now, "role", host.name, role=view.role, term=view.term, leader=view.leader)
        applied = host.index + len(out.committed)
        self._trace.tell_log(self.now, host.name, (view.last_index, view.durable_index, view.commit_index, applied))
        if out.records:
            self._trace.tell(self.now, "write", host.name, bytes=sum(len(data) for _, data in out.records), file="journal")
            effects.append(f"writes {counted(len(out.records), 'record')}")
        is_syncing = out.ticket > host.synced
        if out.now:
            effects.append(f"sends {_classes(out.now)}{' without waiting for the sync' if is_syncing else ''}")
        if out.wait:
            effects.append(f"sends {_classes(out.wait)}{' after the sync' if is_syncing else ''}")
        if out.committed:
            index, term, _ = entry_position(out.committed[-1])
            effects.append(f"COMMITS up to entry {index}, which is of term {term}")
        effects += [f"answers a read with index {index}" for _, index in out.reads]
        if effects:
            self._tell(f"    {host.name} {'; '.join(effects)}")
        self._call_hooks(host)
        super()._carry_out(host)

    def _call_hooks(self, host: WalkHost) -> None:
        for hook in self._observers.recorded:
            hook(host, host.out.records)
        for entry in host.out.committed:
            for hook in self._observers.entered:
                hook(host, entry)

    def _post(self, host: WalkHost, messages: list[tuple[str, Any]]) -> None:
        earlier = len(self.posted)
        super()._post(host, messages)
        for letter in self.posted[earlier:]:
            number = len(self._sent)
            self._sent[letter] = number, self.now
            self._trace.tell_sent(self.now, letter.sender, letter.receiver, number, letter.message)


def _describe(step: Step, host: WalkHost, drift: int) -> str:
    match step.action:
        case actions.TIMEOUT:
            return "reaches its deadline"
        case actions.SYNC if 0 < step.number < len(host.writes):
            return f"syncs {step.number} of its {len(host.writes)} writes"
        case actions.SYNC:
            return "syncs its writes"
        case actions.RESTART if host.writes:
            return f"loses power and {counted(len(host.writes), 'unsynced write')}, and restarts"
        case actions.RESTART:
            return "restarts, with all its writes on disk"
        case actions.PROPOSE:
            return f"is asked to propose {counted(max(step.number, 1), 'command')}"
        case actions.READ:
            return "is asked for a read barrier"
        case actions.SNAPSHOT:
            return f"takes a snapshot at index {host.index}, and begins to replace its journal by `state_records()`"
        case actions.INSTALL:
            return "gets the snapshot that it has asked for"
        case actions.RESIGN:
            return "may lead again" if host.resigned else "is told to resign"
        case actions.MOVE:
            return f"is asked to hand over to {step.voters[0]}"
        case actions.CLOCK if step.number in (actions.SLOW, actions.FAST):
            return f"has a clock that now runs {drift / 10_000:g} % {'slow' if step.number == actions.SLOW else 'fast'}"
        case actions.CLOCK:
            return "has an exact clock again"
        case actions.CALM:
            return "all faults end, and the messages under way are lost"
    return f"is asked to make {', '.join(step.voters)} the members"


def _state(view: CoreView) -> str:
    vote = f", has voted for {view.voted_for}" if view.voted_for else ""
    return f"is {view.role} in term {view.term}{vote}, and has the log up to index {view.last_index}"


def _classes(messages: list[tuple[str, Any]]) -> str:
    return " and ".join(dict.fromkeys(type(message).__name__ for _, message in messages))
