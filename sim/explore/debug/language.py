"""Parses, completes and explains the commands of the debugger. Of the simulated run, this module only knows the names that a
command may contain (`Names`)."""

import re
import shlex
import textwrap
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from node.io.schema import shown, suggest
from sim.virtual.records.trace import KINDS

LEADER: Final = "leader"
"""The condition that a node becomes the leader."""
FIELDS: Final = ("term", "last", "durable", "commit", "applied")
"""Numbers of a node that conditions can compare: its term, and the indexes of its last log entry, its last one on disk, the last
one that it knows to be committed, and the last one that it has applied."""
UNITS: Final = {"s": 1_000_000, "ms": 1_000, "us": 1}

_TIME: Final = re.compile(r"(\+?)(\d+(?:\.\d+)?)(s|ms|us)")
_COMPARISON: Final = re.compile(r"(?:(\w+)[ .])??(\w+) ?(<=|>=|==|!=|=|<|>) ?(\d+)")


class CommandError(ValueError):
    """A command cannot be understood or carried out. The text says why, and what would be possible."""


@dataclass(slots=True, frozen=True)
class Names:
    """The names that commands may contain: the nodes, the clients, and the marks, which are names of rarely taken branches."""

    nodes: Sequence[str] = ()
    clients: Sequence[str] = ()
    marks: Collection[str] = ()


@dataclass(slots=True, frozen=True)
class Time:
    """A moment of the run. `relative`: counted from now."""

    us: int
    relative: bool = False

    def __str__(self) -> str:
        seconds = f"{self.us / 1e6:.6f}".rstrip("0").rstrip(".")
        return f"{'+' if self.relative else ''}{seconds}s"


@dataclass(slots=True, frozen=True)
class FieldCondition:
    """A condition such as `term > 4`. `field`: one of `FIELDS`. `relation`: the operator. `node`: empty for any node."""

    field: str
    relation: str
    number: int
    node: str = ""

    def __str__(self) -> str:
        return f"{self.node} {self.field} {self.relation} {self.number}".lstrip()


@dataclass(slots=True, frozen=True)
class Occurrence:
    """A condition such as `leader n3` or `drop n2 AppendEntries`: an event of this kind happens. `kind`: `LEADER`, or one of
    `sim.virtual.records.trace.KINDS`. `party`: a node or client that takes part in the event, for example as the sender or
    receiver of a message; empty for any. `text`: a part of the event's description."""

    kind: str
    party: str = ""
    text: str = ""

    def __str__(self) -> str:
        return " ".join(filter(None, (self.kind, self.party, self.text)))


Condition = Time | FieldCondition | Occurrence
Argument = Condition | int | str | None


@dataclass(slots=True, frozen=True)
class Command:
    """A command that `parse` has understood. `text`: what the user has typed."""

    name: str
    argument: Argument = None
    text: str = ""


@dataclass(slots=True, frozen=True)
class Syntax:
    """How a command is written, what it does, and the function that reads its arguments."""

    usage: str
    meaning: str
    read: Callable[[list[str], Names], Argument] = field(repr=False)


def parse(line: str, names: Names) -> list[Command]:
    """Returns the commands of a line, which are separated by semicolons. The name of a command can be shortened as long as no
    other name begins like this. Raises CommandError."""
    lexer = shlex.shlex(line, posix=True, punctuation_chars=";")
    lexer.whitespace_split = True
    lexer.commenters = "#"
    parts: list[list[str]] = [[]]
    try:
        for word in lexer:
            if set(word) == {";"}:
                parts.append([])
            else:
                parts[-1].append(word)
    except ValueError as error:
        raise CommandError(f"{shown(line)}: {str(error).lower()}") from None
    return [_command(words, names) for words in parts if words]


def _command(words: list[str], names: Names) -> Command:
    text = " ".join(words)
    if words[:4] == ["what", "happened", "to", "entry"]:
        words = words[3:]
    word, *rest = words
    fitting = [word] if word in COMMANDS else [name for name in COMMANDS if name.startswith(word)]
    if len(fitting) != 1:
        hint = f"it could be {' or '.join(fitting)}" if fitting else suggest(word, COMMANDS, "`help` lists all commands")
        raise CommandError(f"no command {shown(word)}; {hint}")
    (name,) = fitting
    syntax = COMMANDS[name]
    try:
        return Command(name, syntax.read(rest, names), text)
    except CommandError as error:
        raise CommandError(f"{name}: {error} (usage: {syntax.usage})") from None


# ------------------------------------------------------------------------------------------------------------- arguments


def _nothing(words: list[str], _names: Names) -> None:
    if words:
        raise CommandError(f"unexpected {shown(' '.join(words))}")


def _count(words: list[str], _names: Names) -> int:
    """Returns the number that the words contain, at least 1. If there are no words, returns 1."""
    if not words:
        return 1
    if len(words) > 1 or not words[0].isdecimal() or int(words[0][:18]) < 1:
        raise CommandError(f"expected a number from 1 on, not {shown(' '.join(words))}")
    return int(words[0][:18])


def _number(words: list[str], names: Names) -> int:
    if not words:
        raise CommandError("a number is missing")
    return _count(words, names)


def _node(words: list[str], names: Names) -> str:
    if len(words) != 1:
        raise CommandError("expected the name of one node")
    if words[0] not in names.nodes:
        raise CommandError(f"no node {shown(words[0])}; there are {', '.join(names.nodes)}")
    return words[0]


def _maybe_node(words: list[str], names: Names) -> str:
    return _node(words, names) if words else ""


def _maybe_command(words: list[str], _names: Names) -> str:
    if words and words[0] not in COMMANDS:
        raise CommandError(f"no command {shown(words[0])}; {suggest(words[0], COMMANDS)}")
    return words[0] if words else ""


def _maybe_condition(words: list[str], names: Names) -> Condition | None:
    return condition(words, names) if words else None


def _count_or_condition(words: list[str], names: Names) -> int | Condition:
    return condition(words[1:], names) if words[:1] == ["until"] else _count(words, names)


def condition(words: list[str], names: Names) -> Condition:
    """Returns the condition that these words describe. Raises CommandError."""
    if not words:
        raise CommandError("a condition is missing, such as 2.5s, leader n3 or term > 4")
    text = " ".join(words)
    if time := _TIME.fullmatch(text):
        return Time(round(float(time[2]) * UNITS[time[3]]), bool(time[1]))
    if compared := _COMPARISON.fullmatch(text):
        node, what, relation, number = compared.groups(default="")
        if what not in FIELDS:
            raise CommandError(f"nodes have no number {shown(what)}; {suggest(what, FIELDS)}")
        if relation == "=":
            relation = "=="
        return FieldCondition(what, relation, int(number), _maybe_node([node] if node else [], names))
    kind, *rest = words
    if kind not in (LEADER, *KINDS):
        raise CommandError(f"no condition {shown(kind)}; {suggest(kind, (*KINDS, LEADER, *FIELDS), '`help until` lists them')}")
    party = ""
    if rest and rest[0] in (*names.nodes, *names.clients):
        party, *rest = rest
    elif rest and kind == LEADER:
        _node(rest, names)
    sought = " ".join(rest)
    if kind == "mark" and sought and not any(sought in mark for mark in names.marks):
        raise CommandError(
            f"no mark contains {shown(sought)}; {suggest(sought, names.marks, '`ridethrough partition list marks` has all')}"
        )
    return Occurrence(kind, party, sought)


COMMANDS: Final[dict[str, Syntax]] = {
    "run": Syntax("run", "continue to the next breakpoint, or to the end of the run", _nothing),
    "step": Syntax("step [N]", "continue for one event, or for N", _count),
    "next": Syntax("next NODE", "continue to the next event at this node", _node),
    "until": Syntax("until CONDITION", "continue until this becomes true", condition),
    "break": Syntax("break [CONDITION]", "stop whenever this becomes true; alone: list breakpoints", _maybe_condition),
    "delete": Syntax("delete N", "remove breakpoint N", _number),
    "back": Syntax("back [N] | back until CONDITION", "go back N events, or to where this became true", _count_or_condition),
    "goto": Syntax("goto N", "go forward or back to event N", _number),
    "show": Syntax("show [NODE]", "show the state of all nodes, or one with its log, disk and messages", _maybe_node),
    "messages": Syntax("messages [NODE]", "list the messages in flight: all, or from and to one node", _maybe_node),
    "events": Syntax("events [N]", "list what the latest event was, or the latest N", _count),
    "entry": Syntax("entry N", "tell what happened to log entry N; also: what happened to entry N", _number),
    "help": Syntax("help [COMMAND]", "list the commands, or explain one", _maybe_command),
    "quit": Syntax("quit", "leave the debugger", _nothing),
}  # fmt: skip

CONDITIONS: Final = (
    "A condition is one of these:",
    "  2.5s, 300ms, +10ms          a time of the run; with +, counted from now",
    "  term > 4, n2 commit >= 17   a number of any node, or of one: " + ", ".join(FIELDS),
    "  leader, leader n3           a node becomes the leader",
    '  mark "a vote is refused"    a rarely taken branch of the code is taken; part of its name is enough',
    "  violation                   a check fails",
    "  drop n2 AppendEntries       the trace shows an event of a kind, perhaps with a certain node and a certain text. Kinds:",
    *textwrap.wrap(", ".join(KINDS), 130, initial_indent=" " * 30, subsequent_indent=" " * 30),
)


def explain(name: str = "") -> list[str]:
    """Returns the help text of a command, or of all commands if `name` is empty."""
    chosen = [COMMANDS[name]] if name else list(COMMANDS.values())
    width = max(len(syntax.usage) for syntax in chosen)
    lines = [f"{syntax.usage:{width}}  {syntax.meaning}" for syntax in chosen]
    if not name or "CONDITION" in COMMANDS[name].usage:
        lines += ["", *CONDITIONS]
    return lines


def completions(line: str, names: Names) -> list[str]:
    """Returns the words that can complete the last word of an unfinished line."""
    before, _, last = line.rpartition(";")[2].lstrip().rpartition(" ")
    words = before.split()
    usage = COMMANDS[words[0]].usage if words and words[0] in COMMANDS else ""
    known: Collection[str] = ()
    if not words or words == ["help"]:
        known = COMMANDS
    elif "CONDITION" in usage and (len(words) == 1 or words[1:] == ["until"]):
        known = (*KINDS, LEADER, *FIELDS, *names.nodes, *(["until"] if words == ["back"] else []))
    elif "NODE" in usage or "CONDITION" in usage:
        known = names.nodes
    return sorted(word for word in known if word.startswith(last))
