"""Facts about a simulated run for all reports, and functions that turn moments (the recorded events of a run) into text."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from node import escape
from sim.virtual.records.trace import Moment

MAX_TEXT_CHARS: Final = 400
"""Maximum number of characters that a report shows of one text. Longer texts end in an ellipsis."""


@dataclass(slots=True)
class Violation:
    """A violation of a safety property, found by an oracle (a check that watches a run) or by a check of the finished run."""

    oracle: str
    at: int
    """Virtual microseconds."""
    text: str
    nodes: Sequence[str] = ()
    """The nodes involved."""
    operations: Sequence[int] = ()
    """The operations that cannot be linearized, as indexes into the client history."""


@dataclass(slots=True, kw_only=True)
class RunFacts:
    """Facts about the whole run. Times are virtual microseconds."""

    seed: int
    command: str
    """The command line that reproduces the run."""
    nodes: Sequence[str]
    """In the order in which reports show them."""
    domains: Mapping[str, str]
    """Node -> its power domain. The nodes of a domain have a common power supply."""
    options: Mapping[str, Any] = field(default_factory=dict)
    """Settings of the run, which reports show as name and value."""
    outcome: str = ""
    violation: Violation | None = None
    marks: Mapping[str, int] = field(default_factory=dict)
    """Coverage mark (the name of a rarely taken branch, see `consensus.marks`) -> how often the run took the branch."""
    effects: Mapping[int, int] = field(default_factory=dict)
    """Number of a fault -> how often it had an effect."""
    trace_hash: str = ""


def clean(value: Any, most: int = MAX_TEXT_CHARS) -> str:
    """Convert any value to one line of text, and cut it to `most` characters.

    Then escapes control characters and lone surrogates, so that no value can control a terminal or break a page. The escapes can
    make the text longer than `most`.
    """
    text = value if isinstance(value, str) else _plain(value)
    if len(text) > most:
        text = text[: most - 1] + "…"
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else one.encode("unicode_escape").decode("ascii") for one in text)


def shown_in_page(value: Any) -> Any:
    """Jinja's `finalize`: spells the control characters of a text. Markup stays as it is."""
    return escape.lines(value) if type(value) is str else value


def seconds(us: int) -> str:
    """Format a time in microseconds as seconds with six decimals."""
    return f"{us // 1_000_000}.{us % 1_000_000:06d}"


def natural(name: str) -> tuple[list[tuple[int, int, str]], str]:
    """Return a sort key that orders c2 before c10."""
    parts = re.findall(r"[0-9]{1,18}|[^0-9]+", name)
    return [(0, int(part), "") if part.isascii() and part.isdigit() else (1, 0, part) for part in parts], name


def _plain(value: Any) -> str:
    if isinstance(value, bytes):
        return repr(value)[2:-1]
    if isinstance(value, Mapping):
        return " ".join(f"{key}={_plain(one)}" for key, one in value.items())
    if isinstance(value, list | tuple):
        return ",".join(map(_plain, value))
    return str(value)


def details(data: Mapping[str, Any], without: Sequence[str] = ()) -> str:
    """Return the data of a moment as `key=value` text, in order. Skips the keys in `without`, and values that are None or ""."""
    return clean(
        " ".join(
            f"{key}={_plain(value)}" for key, value in data.items() if key not in without and value is not None and value != ""
        )
    )


def describe_moment(moment: Moment, message: Mapping[str, Any] | None = None) -> str:
    """Describe a moment without its time. `message`: for `deliver` or `drop`, the data of the matching `send`."""
    data = moment.data
    at = clean(moment.node)
    if moment.kind in ("send", "deliver", "drop"):
        known = {**(message or {}), **data}
        name = clean(known.get("message", "message"))
        end = ""
        if moment.kind == "deliver":
            end = " arrives"
        elif moment.kind == "drop":
            fault = data.get("fault")
            end = f" DROPPED: {clean(data.get('why', 'reason unknown'))}"
            end += f" by fault #{fault}" if fault is not None else ""
        rest = details({"note": known.get("note")}).removeprefix("note=")
        return f"{at}->{clean(moment.peer)} {name}{end}{' ' + rest if rest else ''}"
    if moment.kind == "role":
        leader = data.get("leader")
        follows = f", leader {clean(leader)}" if leader else ""
        return f"{at} is {clean(data.get('role', '?'))} in term {clean(data.get('term', '?'))}{follows}"
    if moment.kind == "log":
        short = {"last_index": "last", "durable_index": "durable", "commit_index": "commit"}
        short["applied_index"] = "applied"
        return f"{at} log {details({short.get(key, key): value for key, value in data.items()})}"
    if moment.kind in ("fault", "calm", "bite"):
        verb = {"fault": "begins", "calm": "ends", "bite": "takes effect"}[moment.kind]
        name, text = (clean(data.get(key) or "") for key in ("name", "text"))
        # The text from a schedule begins with the fault's number and name.
        text = text.removeprefix(f"#{data.get('number')} ")
        named = text if text.startswith(name) else f"{name} {text}".strip()
        rest = details(data, ("number", "name", "text"))
        where = f" at {at}" if at else ""
        return " ".join(filter(None, (f"fault #{clean(data.get('number', '?'))} {verb}{where}", named, rest)))
    if moment.kind == "violation":
        place = f" ({at})" if at else ""
        headline = str(data.get("text", "")).partition("\n")[0]
        return f"VIOLATION {clean(data.get('oracle', '?'))}{place}: {clean(headline)}"
    if moment.kind in ("phase", "mark", "event"):
        named = clean(data.get("name", "?"))
        rest = details(data, ("name",)).removeprefix("text=").removeprefix("fields=")
        return " ".join(filter(None, (at, moment.kind, named, rest)))
    return " ".join(filter(None, (at, moment.kind, details(data))))
