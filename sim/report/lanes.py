"""Draws a simulated run as one HTML page. Each node has a lane, a horizontal strip along the time axis. Messages are arrows
between the lanes. Faults are above them, and clients below.

If the run violated a safety property, the page first shows the time around this violation. The page needs no other files, because
it contains its data (as JSON), scripts and styles (`lanes_page/`). Without scripts and in print, it shows an SVG of the run
instead (`sim.report.overview`). The size of a page is limited (`MAX_PAGE_BYTES`). For a larger run, the items farthest from the
violation are left out, messages first. The page says how many and in which time range.
"""

import json
from bisect import bisect_left
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import jinja2
from markupsafe import Markup

from node.io import private_files
from sim.check.history import Operation
from sim.faults.fault import Fault
from sim.report.facts import RunFacts, clean, natural, shown_in_page
from sim.report.overview import overview, pack
from sim.report.story import Story, build_story
from sim.virtual.records.trace import Trace

MAX_PAGE_BYTES: Final = 4_800_000
"""Maximum size of a page in bytes."""
CLIENT_ROWS: Final = 5
"""Maximum number of rows for one client. Further concurrent operations share rows."""

_HERE: Final = Path(__file__).parent
_SCRIPTS: Final = ("data.js", "layout.js", "paint.js", "steer.js")
_BEFORE_US: Final = 90_000
_AFTER_US: Final = 30_000
"""Time before and after the violation that the page shows first."""
_CROWDED: Final = 110
"""If more messages than this are near the violation, the page first shows a shorter time."""

_OUTCOMES: Final = ("open", "delivered", "dropped")
_encoder = json.JSONEncoder(separators=(",", ":"), ensure_ascii=True, check_circular=False)


def _encode(value: Any) -> str:
    """Return JSON that is safe inside a script element."""
    return _encoder.encode(value).replace("<", "\\u003c")


def render(
    path: Path,
    trace: Trace,
    history: Sequence[Operation],
    schedule: Sequence[Fault],
    facts: RunFacts,
    size_limit: int = MAX_PAGE_BYTES,
) -> Path:
    """Write the page and return its path. Raises OSError."""
    private_files.write_text(path, page(trace, history, schedule, facts, size_limit))
    return path


def page(
    trace: Trace, history: Sequence[Operation], schedule: Sequence[Fault], facts: RunFacts, size_limit: int = MAX_PAGE_BYTES
) -> str:
    """Return the page as text of at most `size_limit` bytes. The page without data already needs about 100,000."""
    story = build_story(trace, history, schedule, facts)
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(_HERE / "lanes_page"),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        finalize=shown_in_page,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    template = environment.get_template("page.html.j2")
    values: dict[str, Any] = {
        "facts": facts,
        "clean": clean,
        "story": story,
        "violation": story.violation,
        "faults": story.faults,
        "options": [(clean(key), clean(value)) for key, value in facts.options.items()],
        "marks": sorted(facts.marks.items()),
        "counts": _counts(trace, history, story),
        "style": Markup((_HERE / "style.css").read_text("utf-8") + _asset("page.css")),
        "script": Markup("".join(map(_asset, _SCRIPTS))),
        "overview": Markup(overview(story, history, facts)),
    }
    frame = len(template.render(**values, data="", left_out=[]).encode("utf-8"))
    data, left_out = _Data(story, history, facts).encode(size_limit - frame - 2_000)
    return template.render(**values, data=Markup(data), left_out=left_out)


def _asset(name: str) -> str:
    return (_HERE / "lanes_page" / name).read_text("utf-8")


def _counts(trace: Trace, history: Sequence[Operation], story: Story) -> list[tuple[str, str]]:
    dropped = sum(message.outcome == "dropped" for message in story.messages)
    still = sum(message.outcome == "open" for message in story.messages)
    ok = sum(operation.outcome == "ok" for operation in history)
    return [
        ("virtual time", f"{(story.end - story.begin) / 1e6:.3f} s"),
        ("moments", f"{len(trace.moments):,}"),
        ("messages", f"{len(story.messages):,}, {dropped:,} dropped, {still:,} still under way"),
        ("operations", f"{len(history):,}, {ok:,} ok"),
    ]


def opening(story: Story) -> tuple[int, int]:
    """Return [begin, end) of the time window that is shown first.

    It contains the violation, and is so short that a reader can follow its messages. Without a violation, it is the whole run.
    """
    if story.violation is None:
        return story.begin, story.end
    at = story.violation.at
    before, after = _BEFORE_US, _AFTER_US
    sent = [message.sent for message in story.messages]
    while before > 1_500 and bisect_left(sent, at + after) - bisect_left(sent, at - before) > _CROWDED:
        before, after = before * 3 // 4, after * 3 // 4
    return at - before, at + after


class _Data:
    """The data for the page's script, as JSON. Each item to draw, such as a message, is a list of values. Texts that recur in
    these lists, such as message types, are replaced by indexes into `names`."""

    def __init__(self, story: Story, history: Sequence[Operation], facts: RunFacts) -> None:
        self._story = story
        self._history = history
        self._facts = facts
        self._names: dict[str, int] = {}
        self._nodes = {node: place for place, node in enumerate(facts.nodes)}
        self._domains = {domain: place for place, domain in enumerate(dict.fromkeys(facts.domains.values()))}
        self._rows = [0] * len(history)
        """For each operation, the row of its client in which it is drawn."""
        self._clients: dict[str, tuple[int, int]] = {}
        """Client -> (number of its rows, highest number of concurrent operations)."""
        self._ends = dict(self._nodes)
        """Node or client -> its index as an endpoint of messages. Nodes come first."""
        self._place_operations()

    def _name(self, text: str) -> int:
        return self._names.setdefault(text, len(self._names))

    def _node(self, node: str) -> int:
        return self._nodes.get(node, -1)

    def encode(self, room: int) -> tuple[str, list[str]]:
        """Return JSON of at most about `room` bytes, and descriptions of what was left out: the items farthest from the
        violation, or from the middle of a run without one."""
        story = self._story
        focus = story.violation.at if story.violation else (story.begin + story.end) // 2
        parts: dict[str, list[tuple[int, str]]] = {
            "messages": self._messages(),
            "disks": self._disks(),
            "logs": self._logs(),
            "points": self._points(),
            "ops": self._operations(),
            "roles": self._spans(),
        }
        head = _encode(self._head())
        left_out = []
        room -= len(head) + 200
        need = {name: sum(len(row) + 1 for _, row in rows) for name, rows in parts.items()}
        for name, rows in parts.items():
            over = sum(need.values()) - room
            if over <= 0:
                break
            parts[name], message = _nearest(rows, need[name] - over, focus, name)
            left_out.append(message)
            need[name] = sum(len(row) + 1 for _, row in parts[name])
        body = "".join(f',"{name}":[{",".join(row for _, row in rows)}]' for name, rows in parts.items())
        return head[:-1] + body + "}", left_out

    def _head(self) -> dict[str, Any]:
        story, facts = self._story, self._facts
        bands = pack([(band.begin, max(band.end, band.begin + 1)) for band in story.faults], 12)
        return {
            "begin": story.begin,
            "end": story.end,
            "window": opening(story),
            "violation": None
            if story.violation is None
            else {
                "at": story.violation.at,
                "oracle": clean(story.violation.oracle, 60),
                "nodes": [self._node(node) for node in story.violation.nodes],
            },
            "nodes": [
                {"name": clean(node, 40), "domain": self._domains.get(facts.domains.get(node, ""), -1)} for node in facts.nodes
            ],
            "domains": [clean(domain, 40) for domain in self._domains],
            "power": [[self._domains[name], begin, end, int(whole)] for name, begin, end, whole in story.power],
            "phases": [[span.begin, span.end, span.name, span.text] for span in story.phases],
            "faults": [
                [band.number, band.name, band.text, band.begin, band.end, band.effects, int(band.happened), row]
                for band, row in zip(story.faults, bands, strict=True)
            ],
            "clients": [
                {"name": clean(client, 40), "rows": count, "at_once": at_once}
                for client, (count, at_once) in self._clients.items()
            ],
            "names": list(self._names),
            "outcomes": _OUTCOMES,
        }

    def _spans(self) -> list[tuple[int, str]]:
        """Return the rows for roles, downtimes and pauses: [kind, node, begin, end, name, term, text]."""
        story = self._story
        return [
            (
                (span.begin + span.end) // 2,
                _encode([kind, self._node(span.node), span.begin, span.end, self._name(span.name), span.term, span.text]),
            )
            for kind, spans in enumerate((story.roles, story.downs, story.pauses))
            for span in spans
        ]  # fmt: skip

    def _messages(self) -> list[tuple[int, str]]:
        """Return the rows for messages: [sent, duration, from, to, name, outcome, reason, fault or -1, note, copy]. `from`
        and `to` are indexes into a list of all nodes and then all clients."""
        return [
            (
                m.end,
                f"[{m.sent},{m.end - m.sent},{self._ends[m.source]},{self._ends[m.target]},{self._name(m.name)},"
                f"{_OUTCOMES.index(m.outcome)},{self._name(m.why)},{-1 if m.fault is None else int(m.fault)},"
                f"{_encode(m.note)},{int(m.copy)}]",
            )
            for m in self._story.messages
        ]

    def _logs(self) -> list[tuple[int, str]]:
        """Return the rows for log positions: [node, at, last, durable, commit, applied]. The last four are log indexes."""
        return [
            (log.at, f"[{self._node(log.node)},{log.at},{log.last},{log.durable},{log.commit},{log.applied}]")
            for log in self._story.logs
        ]

    def _disks(self) -> list[tuple[int, str]]:
        """Return the rows for disk operations: [node, at, duration, sync, text]."""
        return [
            (work.at, f"[{self._node(work.node)},{work.at},{work.took},{int(work.sync)},{_encode(work.text)}]")
            for work in self._story.disks
        ]

    def _points(self) -> list[tuple[int, str]]:
        """Return the rows for single events: [at, kind, node, name, text, fault or -1]."""
        return [
            (
                point.at,
                _encode(
                    [
                        point.at,
                        self._name(point.kind),
                        self._node(point.node),
                        point.name,
                        point.text,
                        -1 if point.fault is None else int(point.fault),
                    ]
                ),
            )
            for point in self._story.points
        ]

    def _place_operations(self) -> None:
        """Assign each operation to a row of its client, and count the concurrent operations of each client."""
        own: dict[str, list[tuple[int, int, int]]] = {}
        # An operation that never returned is drawn with a short length.
        tail = max((self._story.end - self._story.begin) // 400, 1)
        for number, o in enumerate(self._history):
            end = o.invoke + tail if o.returned is None else max(o.returned, o.invoke + 1)
            own.setdefault(o.client, []).append((o.invoke, end, number))
        for message in self._story.messages:
            for party in (message.source, message.target):
                if party not in self._nodes:
                    own.setdefault(party, [])
        for client in sorted(own, key=natural):
            self._ends[client] = len(self._ends)
            spans = sorted(own[client])
            placed = pack([(begin, end) for begin, end, _ in spans], CLIENT_ROWS)
            for (_, _, number), row in zip(spans, placed, strict=True):
                self._rows[number] = row
            count = most = 0
            for _, change in sorted([(begin, 1) for begin, _, _ in spans] + [(end, -1) for _, end, _ in spans]):
                count += change
                most = max(most, count)
            self._clients[client] = (max(placed, default=0) + 1, most)

    def _operations(self) -> list[tuple[int, str]]:
        """Return the rows for operations.

        [client, row, invoke, returned or -1, op, outcome, index or -1, place or -1, point or -1, outside, illegal, text]

        `op` is `write`, `query` or `open` (opens a client session). `index` is a log index. One log entry can contain several
        operations; `place` is the position of this one.

        `point` is the time at which the operation took effect. For a write or an open, this is when any node first knew that
        the entry was committed. For a query, it is a time at which the state that answered it was current. If that time is not
        within the operation's own duration, `point` is the nearest edge, and `outside` is 1. But `outside` stays 0 for a query
        that was answered from an old state and did not have to be linearizable. `illegal` is 1 if the operation is not
        linearizable.
        """
        clients = {client: place for place, client in enumerate(self._clients)}
        illegal = set(self._story.violation.operations) if self._story.violation else set()
        rows = []
        for number, o in enumerate(self._history):
            point, outside = self._point(o)
            rows.append(
                (
                    o.invoke,
                    _encode(
                        [
                            clients[o.client],
                            self._rows[number],
                            o.invoke,
                            -1 if o.returned is None else o.returned,
                            self._name(o.op),
                            self._name(o.outcome),
                            -1 if o.index is None else o.index,
                            -1 if o.place is None else o.place,
                            point,
                            outside,
                            int(number in illegal),
                            _describe(o),
                        ]
                    ),
                )
            )
        return rows

    def _point(self, o: Operation) -> tuple[int, int]:
        """Return (`point`, `outside`) as described in `_operations`."""
        if o.outcome != "ok" or o.index is None or o.returned is None:
            return -1, 0
        at = self._story.committed_at(o.index) if o.index else self._story.begin
        if o.op == "query":
            # The state after entry `index` was current until the next entry was committed.
            if at is None:
                return -1, 0
            until = self._story.committed_at(o.index + 1)
            begin, end = max(at, o.invoke), min(self._story.end if until is None else until, o.returned)
            if begin <= end:
                return begin, 0
            return (o.returned, 1) if at > o.returned else (o.invoke, int(o.consistency == "linearizable"))
        if at is None:
            return -1, 0
        return min(max(at, o.invoke), o.returned), int(not o.invoke <= at <= o.returned)


def _describe(o: Operation) -> str:
    """Return a short description of an operation's request and answer."""
    parts = []
    if o.session is not None:
        parts.append(f"session {o.session}" + (f" seq {o.seq}" if o.seq is not None else ""))
    if o.consistency:
        parts.append(o.consistency)
    for name, value in (("request", o.command if o.query is None else o.query), ("result", o.result)):
        if value:
            parts.append(f"{name} {clean(value, 80)}")
    if o.node:
        parts.append(f"answered by {o.node}")
    if o.attempts > 1:
        parts.append(f"{o.attempts} attempts")
    if o.error:
        parts.append(o.error)
    return clean("; ".join(parts))


def _nearest(rows: list[tuple[int, str]], room: int, focus: int, name: str) -> tuple[list[tuple[int, str]], str]:
    """Return the rows nearest to the time `focus` that fit into `room` bytes, in their order, and a description of those left
    out."""

    def distance(place: int) -> int:
        return abs(rows[place][0] - focus)

    kept: set[int] = set()
    used = edge = 0
    for place in sorted(range(len(rows)), key=distance):
        used += len(rows[place][1]) + 1
        if used > max(room, 0):
            edge = distance(place)
            break
        kept.add(place)
    what = {
        "disks": "disk writes and syncs",
        "logs": "log positions",
        "ops": "operations",
        "roles": "roles, downtimes and pauses",
    }
    message = (
        f"{len(rows) - len(kept):,} of {len(rows):,} {what.get(name, name)}: those {edge / 1e6:.3f} s and more from "
        f"{focus / 1e6:.3f} s"
    )
    return [row for place, row in enumerate(rows) if place in kept], message
