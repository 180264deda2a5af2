"""Converts events (invocations and completions of client operations) to operations for the general checker."""

import sys
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from sim.check.formats.edn import Keyword, Unreadable
from sim.check.formats.times import Time, ranks, to_times
from sim.check.general.operations import APPEND, CAS, READ, WRITE, Op, same

INVOKE: Final = "invoke"
OK: Final = "ok"
FAIL: Final = "fail"
INFO: Final = "info"
TYPES: Final = (INVOKE, OK, FAIL, INFO)

MODELS: Final[dict[str, dict[str, str]]] = {
    "cas-register": {"read": READ, "write": WRITE, "cas": CAS},
    "kv": {"get": READ, "read": READ, "put": WRITE, "write": WRITE, "append": APPEND, "cas": CAS},
    "mutex": {"acquire": CAS, "release": CAS},
}
"""Model (the data type that the clients used) -> function name in the history -> kind of operation."""

HELD: Final = Keyword("held")
"""Value of a mutex that a process has acquired. The value of a free mutex is None."""


MISSING = sentinel("MISSING")
"""The value of an event that has none, which is not the same as nil."""

_FIELDS: Final = frozenset({"process", "type", "f", "value", "key", "time"})
_CLOCKS: Final = ("time", "timestamp", "ts", "time_ns", "time_us", "time_ms")
"""Names of the field with an event's time. The first that the event has is used."""
_LIKE_KEY: Final = frozenset({"k", "keys", "key_id", "keyid", "key_name", "register", "reg", "object", "cell", "lock", "mutex"})
_LIKE_VALUE: Final = frozenset({"v", "val", "values", "result", "output", "out", "ret", "return", "returned", "response", "data"})


class FormatError(ValueError):
    """A history cannot be read. The message names the file, the line and how to fix it."""


@dataclass(slots=True)
class Event:
    """One event of a history: an invocation or a completion."""

    line: int
    process: Hashable
    """The client process. None for the nemesis, Jepsen's name for the process that injects faults."""
    type: str
    """One of `TYPES`."""
    f: str
    value: Any
    key: Hashable = None
    time: Any = None
    """As the file has it."""
    others: tuple[tuple[str, Any], ...] = ()
    """Further fields whose names suggest that they are meant as the key or the value."""


@dataclass(slots=True, kw_only=True)
class LoadedHistory:
    """A history that was read.

    `ops` are in order of invocation. `failed` operations and `empty_appends` are counted, but not in `ops`. `unanswered`
    operations are in `ops`. `passed_over` counts events of the nemesis. `other_lines` counts the lines of a log that are not
    events.
    """

    source: str
    format: str
    model: str
    ops: list[Op] = field(default_factory=list)
    failed: int = 0
    unanswered: int = 0
    passed_over: int = 0
    empty_appends: int = 0
    other_lines: int = 0
    other_fields: list[str] = field(default_factory=list)
    """Names of the fields that the check does not use."""
    by_time: list[Op] | None = None
    """`ops` with the times that the file states, if these contradict the order of its lines."""
    step_back: tuple[int, int] | None = None
    """With `by_time`: the two lines between which the time goes back furthest."""

    @property
    def answered(self) -> int:
        """Number of operations with an answer. Without any, every order is valid and the check proves nothing."""
        return sum(op.returned is not None for op in self.ops)


def pair(events: Iterable[Event], model: str, source: str, form: str, order: str | None = None) -> LoadedHistory:
    """Join invocations with their completions. `model`: one of `MODELS`. `source`, `form`: the history's file and format, for
    messages. The time of an event is its position in the history, so times are unique. `order`: see `load`.

    An operation that completes with `:fail` had no effect and is left out. One with `:info` or without completion may
    have taken effect, so it stays open until the end. Raises FormatError.
    """
    if model not in MODELS:
        raise FormatError(f"unknown model {model!r}; known are {', '.join(MODELS)}")
    listed = list(events)
    loaded = LoadedHistory(source=source, format=form, model=model, passed_over=sum(event.process is None for event in listed))
    listed = _unwrapped([event for event in listed if event.process is not None], model, source)
    _check_fields(listed, model, source)
    waiting: dict[Hashable, tuple[int, Event]] = {}
    made: dict[int, Op | None] = {}
    for time, event in enumerate(listed):
        where = f"{source}:{event.line}"
        if event.type == INVOKE:
            if event.process in waiting:
                first = waiting[event.process][1]
                raise FormatError(
                    f"{where}: process {event.process} invokes {event.f} while its {first.f} of line {first.line} is still open; "
                    "a process does one thing at a time: give each client its own process, or write the missing completion"
                )
            _kind(event, model, where)
            waiting[event.process] = (time, event)
            continue
        if event.process not in waiting:
            raise FormatError(
                f"{where}: process {event.process} completes {event.f} ({event.type}), which it never invoked; "
                "is the history cut off at its beginning, or is a line missing?"
            )
        invoked, first = waiting.pop(event.process)
        if event.f != first.f:
            raise FormatError(f"{where}: process {event.process} completes {event.f}, but invoked {first.f} on line {first.line}")
        if event.type == OK:
            _check_completion(first, event, model, where)
            made[invoked] = _operation(first, event, invoked, time, model, source)
        elif event.type == INFO:
            made[invoked] = _operation(first, None, invoked, None, model, source)
            loaded.unanswered += 1
        else:
            loaded.failed += 1
    for invoked, first in waiting.values():
        made[invoked] = _operation(first, None, invoked, None, model, source)
        loaded.unanswered += 1
    loaded.ops = [op for time in sorted(made) if (op := made[time]) is not None]
    loaded.empty_appends = len(made) - len(loaded.ops)
    if not made and not loaded.failed and not loaded.passed_over:
        raise FormatError(
            f"{source}: contains no operation of the model {model}; is it the right file, and in the format {form}?"
        )
    if order != "lines":
        _add_times(loaded, listed, required=order == "time")
    if order == "time" and loaded.by_time is not None:
        loaded.ops, loaded.by_time, loaded.step_back = sorted(loaded.by_time, key=lambda op: op.invoke), None, None
    return loaded


def _add_times(loaded: LoadedHistory, events: list[Event], required: bool) -> None:
    """Set `by_time` and `step_back`. An event without a time has that of the event before it."""
    times: list[Time] = []
    for event, stated in zip(events, to_times([event.time for event in events]), strict=True):
        where = f"{loaded.source}:{event.line}"
        if event.time is None and required:
            raise FormatError(f"{where}: this event has no time, which --order time needs")
        previous = times[-1] if times else float("-inf")
        time = previous if event.time is None else stated
        if time is None:
            raise FormatError(
                f"{where}: the time {event.time!r:.60} is neither a number nor an unambiguous date, so it cannot be compared "
                "with the order of the lines; --order lines ignores the times"
            )
        times.append(time)
    back = [place for place in range(1, len(times)) if times[place] < times[place - 1]]
    if not back:
        return
    furthest = max(back, key=lambda place: times[place - 1] - times[place])
    loaded.step_back = (events[furthest - 1].line, events[furthest].line)
    for op in loaded.ops:
        if op.returned is not None:
            times[op.returned] = max(times[op.returned], times[op.invoke])
    rank = ranks(times)
    loaded.by_time = [
        replace(op, invoke=rank[op.invoke], returned=None if op.returned is None else rank[op.returned]) for op in loaded.ops
    ]


def _check_fields(events: list[Event], model: str, source: str) -> None:
    """Raise FormatError if keys or values seem to stand in other fields, or if only some operations have a key."""
    invoked = [event for event in events if event.type == INVOKE]
    keyed = next((event for event in invoked if event.key is not None), None)
    plain = next((event for event in invoked if event.key is None), None)
    if keyed is not None and plain is not None:
        raise FormatError(
            f"{source}:{plain.line}: {plain.f} has no key, but the {keyed.f} on line {keyed.line} has one; give every operation "
            "a key, or none"
        )
    seen: dict[str, Any] = {}
    for event in invoked if keyed is None else ():
        for name, value in event.others:
            if name in _LIKE_KEY and not same(seen.setdefault(name, value), value):
                raise FormatError(f"{source}:{event.line}: is the field {name!r} the key? Then name it 'key'; if not, remove it")
    answers = [event for event in events if event.type == OK and MODELS[model].get(event.f) == READ]
    if all(event.value is None for event in answers):
        for event in answers:
            for name, value in event.others:
                if name in _LIKE_VALUE and value is not None:
                    raise FormatError(
                        f"{source}:{event.line}: every read has the value nil; is the field {name!r} what was read? Then name it "
                        "'value'; if not, remove it"
                    )


def _kind(event: Event, model: str, where: str) -> str:
    kind = MODELS[model].get(event.f)
    if kind is None:
        others = [name for name, functions in MODELS.items() if event.f in functions]
        hint = f"; {event.f} belongs to --model {others[0]}" if others else ""
        raise FormatError(f"{where}: unknown function {event.f!r:.60}; the model {model} has {', '.join(MODELS[model])}{hint}")
    return kind


def _operation(first: Event, second: Event | None, invoked: int, returned: int | None, model: str, source: str) -> Op | None:
    """Build the operation from an invocation and its completion. Returns None for an append of the empty text."""
    where = f"{source}:{first.line}"
    kind = _kind(first, model, where)
    told = second if second is not None and (kind == READ or (_is_empty(first.value) and not _is_empty(second.value))) else first
    value, where = told.value, f"{source}:{told.line}"
    op = Op(kind, first.key, first.process, invoked, returned, line=first.line)
    if model == "mutex":
        op.name = first.f
        op.expected, op.value = (None, HELD) if first.f == "acquire" else (HELD, None)
        return op
    if value is MISSING and (kind != READ or second is not None):
        raise FormatError(f"{where}: {_no_value(told)}")
    if kind == CAS:
        if type(value) is not tuple or len(value) != 2:
            raise FormatError(f"{where}: the value of a cas is [expected new], not {value!r:.60}")
        op.expected, op.value = (_check_value(each, model, where) for each in value)
    elif kind != READ or returned is not None:
        op.value = _check_value(value, model, where)
    if kind == APPEND and type(op.value) is not str and op.value is not None:
        raise FormatError(f"{where}: only strings can be appended, not {value!r:.60}")
    if model == "kv" and first.key is None:
        raise FormatError(
            f"{source}:{first.line}: {first.f} has no key; in the model kv every operation has one (the field key, or "
            "[key value] for its value); a single register is --model cas-register"
        )
    # In this model the empty text equals nil, so appending it never changes the value.
    return None if kind == APPEND and op.value is None else op


def _is_empty(value: Any) -> bool:
    return value is None or value is MISSING


def _no_value(event: Event) -> str:
    what = f"an answer of :ok to {event.f}" if event.type == OK else f"the invocation of {event.f}"
    similar = next((name for name, _ in event.others if name in _LIKE_VALUE), None)
    hint = f"it has the field {similar!r}: name it 'value'" if similar else "is the line cut off, or the field 'value' misnamed?"
    return f"{what} has no value; {hint}{'' if similar else ' For no value, write nil (in JSON, null)'}"


def _check_completion(first: Event, second: Event, model: str, where: str) -> None:
    """Raise FormatError if a completion has another key or value than its invocation: one of the two lines is wrong."""
    if second.key is not None and not same(first.key, second.key):
        raise FormatError(
            f"{where}: process {second.process} completes {second.f} of key {second.key!r:.60}, but invoked it of key "
            f"{first.key!r:.60} on line {first.line}"
        )
    if model == "mutex" or _is_empty(first.value) or _is_empty(second.value) or MODELS[model][first.f] == READ:
        return
    if not same(first.value, second.value):
        raise FormatError(
            f"{where}: process {second.process} completes {second.f} with {second.value!r:.60}, but invoked it with "
            f"{first.value!r:.60} on line {first.line}; an answer of :ok repeats the value, or has nil"
        )


def _check_value(value: Any, model: str, where: str) -> Any:
    """Check that a value is hashable, and convert "" to nil in model kv. Stores differ in which one they return for a
    missing key."""
    try:
        hash(value)
    except TypeError:
        raise FormatError(
            f"{where}: {value!r:.60} cannot be a register's value; use numbers, strings, nil or lists of them"
        ) from None
    return None if model == "kv" and value == "" else value


def _unwrapped(events: list[Event], model: str, source: str) -> list[Event]:
    """Split values of the form `[key value]`. Histories with many independent keys contain such values.

    Such a history is recognized by the invocations that have no value of their own, which are reads and all operations of a
    mutex: each has a pair, which ends in nil unless a tool has copied the answer into it. A history of one cell never has such a
    pair with nil. If there is none, `_has_keys_in_changes` decides.
    """
    invoked = [event for event in events if event.type == INVOKE]
    empty = [event for event in invoked if model == "mutex" or MODELS[model].get(event.f) == READ]
    pairs = [event for event in empty if _is_pair(event.value)]
    if not any(event.value[1] is None for event in pairs) and not _has_keys_in_changes(invoked, model):
        if pairs and pairs[0].key is None and len(pairs) == len(empty):
            raise FormatError(
                f"{source}:{pairs[0].line}: is {pairs[0].value!r:.60} a key with a value, or one value? Invoke {pairs[0].f} with "
                "[key nil], or with nil"
            )
        return events
    for event in events:
        if _is_pair(event.value) and event.type in (INVOKE, OK):
            event.key, event.value = event.value
            _check_key(event.key, f"{source}:{event.line}")
    return events


def _has_keys_in_changes(invoked: list[Event], model: str) -> bool:
    """Whether the values of a history whose reads do not tell have the form `[key value]`."""
    if not all(_is_pair(event.value) and event.key is None for event in invoked):
        return False
    if model == "kv":
        return True  # it has no operations without a key
    # Without keys, the register would hold only pairs, and a cas of [1 [2 3]] could never succeed. So 1 is a key.
    changes = [event.value for event in invoked if MODELS[model].get(event.f) == CAS]
    return bool(changes) and all(_is_pair(change) and not _is_pair(key) and key is not None for key, change in changes)


def _is_pair(value: Any) -> bool:
    return type(value) is tuple and len(value) == 2


def _check_key(key: Any, where: str) -> None:
    try:
        hash(key)
    except TypeError:
        raise FormatError(f"{where}: {key!r:.60} cannot be a key") from None


def fields(pairs: Iterable[tuple[Any, Any]], line: int, source: str, unused: set[str]) -> Event:
    """Build an event from the names and values of its fields. Adds the names of a client's further fields to `unused`. Raises
    FormatError."""
    where = f"{source}:{line}"
    row: dict[str, Any] = {}
    for written, value in pairs:
        if isinstance(written, str):
            name = plain_name(written)
            if name in row and name in _FIELDS:
                raise FormatError(f"{where}: the field {name!r} is there twice")
            row[name] = value
    for name in ("process", "type", "f"):
        if "valid?" in row and name not in row:
            raise FormatError(f"{where}: these are Jepsen's results, not a history; give the file history.edn of the same folder")
        if name not in row:
            raise FormatError(
                f"{where}: the field {name!r} is missing; an event has process, type, f and value, and this one has "
                f"{', '.join(row) or 'no field':.200}"
            )
    process = row["process"]
    if type(process) is float and process.is_integer():
        process = int(process)  # as data frames write a column with gaps
    if isinstance(process, str) and is_nemesis(process):
        return Event(line, None, INFO, "", None)
    kind = plain_name(row["type"]) if isinstance(row["type"], str) else None
    for name in ("process", "type", "f", "key", *(("value",) if kind in (INVOKE, OK) else ())):
        if type(found := row.get(name)) is Unreadable:
            raise FormatError(f"{source}:{found.line}: the field {name!r} cannot be read: {found.reason}")
    if type(process) is not int and not isinstance(process, str):
        raise FormatError(f"{where}: process must be a number or a name, not {process!r:.40}")
    if kind is None or kind not in TYPES:
        raise FormatError(f"{where}: unknown type {row['type']!r:.60}; known are {', '.join(TYPES)}")
    if not isinstance(row["f"], str):
        raise FormatError(f"{where}: f must be the name of a function, not {row['f']!r:.40}")
    event = Event(line, process, kind, plain_name(row["f"]), _frozen(row.get("value", MISSING)), _frozen(row.get("key")))
    _check_key(event.key, where)
    clock = next((name for name in _CLOCKS if name in row), "")
    event.time = row[clock] if clock else None
    if further := [name for name in row if name not in _FIELDS and name != clock]:
        unused.update(further)
        event.others = tuple((name, row[name]) for name in further if name in _LIKE_KEY or name in _LIKE_VALUE)
    return event


def _frozen(value: Any) -> Any:
    """Convert a list of JSON and all lists in it to tuples, which are hashable."""
    return tuple(map(_frozen, value)) if type(value) is list else value


def plain_name(written: str) -> str:
    """Return the name of a field, type or function without what writers differ in: case, spaces, a keyword's colon."""
    return sys.intern(written.strip(' :"\t\xa0').lower())


def is_nemesis(process: str) -> bool:
    """Return True if this is the name of the nemesis (see `Event.process`). Every other name is a client's."""
    return plain_name(process) == "nemesis"
