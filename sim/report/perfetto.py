"""Exports a simulated run as a Chrome JSON trace for ui.perfetto.dev. Start with `write`.

Perfetto draws the tracks of a trace as threads, grouped by process. Here there is one process for the `world` (phases, faults,
the violation), one per node, and one for all `clients`. A node's process is named with its power domain (the nodes with a common
power supply). Its threads show the role of the node, its messages (`out`, `drops`, `in`), disk writes, fsyncs, downtimes and
pauses (`cpu`), and events. The indexes of its log are a counter, which Perfetto draws as a curve. A message is drawn as two
slices (bars) of one microsecond, one when it is sent and one when it arrives, connected by a flow (an arrow). A dropped message
ends in the thread `drops` of its sender. Client operations are asynchronous slices, because they overlap.

The format is the Trace Event Format of the Chromium project, with the rules of Perfetto: Slices in one thread must nest, so those
that can overlap have separate rows. Thread numbers are unique over all processes. A flow is identified by (category, name, id).
"""

import gzip
import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from node.io import private_files
from sim.check.history import Operation
from sim.faults.fault import Fault
from sim.report.facts import RunFacts, clean, natural
from sim.report.overview import pack
from sim.report.story import Span, Story, build_story
from sim.virtual.records.trace import Trace

_WORLD: Final = 1
"""Process number of the `world`."""
_NODES: Final = 10
"""Process number of the first node."""
_THREADS: Final = ("role", "out", "drops", "in", "disk", "fsync", "cpu", "events")
_TRACK: Final = 1000
"""Thread number = process number * _TRACK + row + 1."""

Event = dict[str, Any]


def write(path: Path, trace: Trace, history: Sequence[Operation], facts: RunFacts, schedule: Sequence[Fault] = ()) -> Path:
    """Write the trace to `path` and return the path. The file is compressed if its name ends in `.gz`, which Perfetto also
    reads. Raises OSError."""
    document = {
        "traceEvents": events(trace, history, facts, schedule),
        "displayTimeUnit": "ms",
        "otherData": {
            "seed": str(facts.seed),
            "command": facts.command,
            "outcome": facts.outcome,
            "trace_hash": facts.trace_hash,
        },
    }
    text = json.dumps(document, separators=(",", ":")).encode("ascii")
    if path.suffix == ".gz":
        # Write no timestamp to the header, so that the same run gives the same bytes.
        text = gzip.compress(text, 6, mtime=0)
    private_files.write_bytes(path, text)
    return path


def events(trace: Trace, history: Sequence[Operation], facts: RunFacts, schedule: Sequence[Fault] = ()) -> list[Event]:
    """Return the events: names first, then all others by time. Events with equal times keep their order."""
    story = build_story(trace, history, schedule, facts)
    writer = _Writer(story, facts)
    writer.world()
    writer.nodes()
    writer.messages()
    writer.clients(history)
    writer.out.sort(key=lambda event: event["ts"])
    return writer.names + writer.out


class _Writer:
    """Collects the events. `names` contains the names of processes and threads, `out` all other events."""

    def __init__(self, story: Story, facts: RunFacts) -> None:
        self._story = story
        self._facts = facts
        self._pids = {node: _NODES + place for place, node in enumerate(facts.nodes)}
        self._clients = _NODES + len(facts.nodes)
        self._clients_named = False
        self._named_threads: set[int] = set()
        self.names: list[Event] = []
        self.out: list[Event] = []
        self._process(_WORLD, "world", 0)
        for node, pid in self._pids.items():
            self._process(pid, f"{node} ({facts.domains.get(node, '?')})", pid)

    def _client_process(self) -> int:
        """Return the process of all clients. Names it when it is first used."""
        if not self._clients_named:
            self._clients_named = True
            self._process(self._clients, "clients", self._clients)
        return self._clients

    def _process(self, pid: int, name: str, order: int) -> None:
        self.names.append(_metadata("process_name", pid, pid * _TRACK, name=clean(name, 80)))
        self.names.append(_metadata("process_sort_index", pid, pid * _TRACK, sort_index=order))

    def _thread(self, pid: int, row: int, name: str) -> int:
        """Return the number of a thread. Names it when it is first used."""
        tid = pid * _TRACK + row + 1
        if tid not in self._named_threads:
            self._named_threads.add(tid)
            self.names.append(_metadata("thread_name", pid, tid, name=clean(name, 80)))
            self.names.append(_metadata("thread_sort_index", pid, tid, sort_index=row))
        return tid

    def _node_thread(self, node: str, name: str, row: int = 0) -> tuple[int, int]:
        """Return (process, thread) of a node or client. `row` distinguishes several threads with the same name."""
        pid = self._pids[node] if node in self._pids else self._client_process()
        place = 50 * (_THREADS.index(name) + 1) + row
        return pid, self._thread(pid, place, name if not row else f"{name} {row + 1}")

    def _slice(self, where: tuple[int, int], begin: int, end: int, name: str, **args: Any) -> None:
        pid, tid = where
        event = {"ph": "X", "ts": begin, "dur": end - begin, "pid": pid, "tid": tid, "name": name, "cat": "run"}
        self.out.append({**event, "args": args} if args else event)

    def _instant(self, where: tuple[int, int], at: int, name: str, scope: str = "t", **args: Any) -> None:
        pid, tid = where
        self.out.append(
            {"ph": "i", "ts": at, "pid": pid, "tid": tid, "name": name, "cat": "run", "s": scope, "args": args}
        )  # fmt: skip

    def world(self) -> None:
        """Add phases, faults, periods without power, events without a node, and the violation, which is marked in all tracks."""
        story = self._story
        for span in story.phases:
            where = _WORLD, self._thread(_WORLD, 1, "phase")
            self._slice(where, span.begin, span.end, span.name or "phase", text=span.text)
        rows = pack([(band.begin, max(band.end, band.begin + 1)) for band in story.faults], len(story.faults) or 1)
        for band, row in zip(story.faults, rows, strict=True):
            where = _WORLD, self._thread(_WORLD, 10 + row, "faults" if not row else f"faults {row + 1}")
            name = f"#{band.number} {band.name}{'' if band.happened else ' (never began)'}"
            self._slice(where, band.begin, max(band.end, band.begin + 1), name, text=band.text, bites=band.effects)
        for place, domain in enumerate(dict.fromkeys(self._facts.domains.values())):
            for name, begin, end, whole in story.power:
                if name == domain:
                    where = _WORLD, self._thread(_WORLD, 500 + place, f"power of {domain}")
                    self._slice(where, begin, end, "no power" if whole else "power in part")
        for point in story.points:
            if point.node not in self._pids and point.kind != "violation":
                where = _WORLD, self._thread(_WORLD, 2, "events")
                self._instant(where, point.at, f"{point.kind} {point.name}", text=point.text)
        if story.violation is not None:
            v = story.violation
            where = _WORLD, self._thread(_WORLD, 0, "violation")
            name = f"VIOLATION {clean(v.oracle)}"
            self._slice(where, v.at, v.at + 1, name, text=clean(v.text), nodes=", ".join(v.nodes))
            self._instant(where, v.at, name, "g", text=clean(v.text))

    def nodes(self) -> None:
        """Add roles, logs, disk operations, downtimes, pauses and events."""
        story = self._story
        for span in story.roles:
            name = f"{span.name}, term {span.term}"
            self._slice(self._node_thread(span.node, "role"), span.begin, span.end, name, text=span.text)
        self._states(story.downs, "down: ")
        self._states(story.pauses, "")
        for log in story.logs:
            pid, tid = self._node_thread(log.node, "role")
            args = {"last": log.last, "durable": log.durable, "commit": log.commit, "applied": log.applied}
            self.out.append({"ph": "C", "ts": log.at, "pid": pid, "tid": tid, "name": "log", "cat": "run", "args": args})
        self._disks()
        for point in story.points:
            if point.node in self._pids:
                where = self._node_thread(point.node, "events")
                self._instant(where, point.at, f"{point.kind} {point.name}", text=point.text)

    def _states(self, spans: Iterable[Span], prefix: str) -> None:
        """Add downtimes or pauses. They have separate rows, because a pause can overlap a power cut."""
        for span in spans:
            where = self._node_thread(span.node, "cpu", 0 if prefix else 1)
            self._slice(where, span.begin, span.end, prefix + span.name, text=span.text)

    def _disks(self) -> None:
        for node in dict.fromkeys(work.node for work in self._story.disks):
            syncs = sorted(
                (work.at - work.took, work.at, work.text) for work in self._story.disks if work.sync and work.node == node
            )
            rows = pack([(begin, max(end, begin + 1)) for begin, end, _ in syncs], 40)
            for (begin, end, text), row in zip(syncs, rows, strict=True):
                self._slice(self._node_thread(node, "fsync", row), begin, end, "fsync", text=text)
        for work in self._story.disks:
            if not work.sync:
                self._instant(self._node_thread(work.node, "disk"), work.at, "write", text=work.text)

    def messages(self) -> None:
        """Add a slice at each end of a message, and the flow between them."""
        for number, message in enumerate(self._story.messages, 1):
            args = {"to": message.target, "note": message.note}
            here = self._node_thread(message.source, "out")
            self._slice(here, message.sent, message.sent + 1, message.name, **args)
            if message.outcome == "open":
                continue
            flow = {"name": "message", "cat": "message", "id": number}
            self.out.append({"ph": "s", "ts": message.sent, "pid": here[0], "tid": here[1], **flow})
            if message.outcome == "delivered":
                there, name = self._node_thread(message.target, "in"), message.name
            else:
                there, name = self._node_thread(message.source, "drops"), f"dropped: {message.why}"
                args["fault"] = "none" if message.fault is None else f"#{message.fault}"
            args["from"] = message.source
            self._slice(there, message.end, message.end + 1, name, **args)
            self.out.append({"ph": "f", "bp": "e", "ts": message.end, "pid": there[0], "tid": there[1], **flow})

    def clients(self, history: Sequence[Operation]) -> None:
        """Add the client operations. Operations of one client and kind share a track. One that never returned ends with the
        run."""
        if not history:
            return
        self._client_process()
        illegal = set(self._story.violation.operations) if self._story.violation else set()
        order = {client: place for place, client in enumerate(sorted({o.client for o in history}, key=natural))}
        tid = self._clients * _TRACK
        for number, o in enumerate(history):
            name = f"{clean(o.client, 40)} {o.op}"
            common = {"pid": self._clients, "tid": tid, "cat": "client", "id": f"{order[o.client]}.{number}", "name": name}
            end = self._story.end if o.returned is None else o.returned
            args: dict[str, Any] = {"outcome": o.outcome}
            for key in ("session", "seq", "index", "place", "consistency", "node", "error"):
                value = getattr(o, key)
                if value is not None:
                    args[key] = clean(value) if isinstance(value, str) else value
            if o.returned is None:
                args["returned"] = "never"
            if number in illegal:
                args["illegal"] = "not linearizable"
            self.out.append({"ph": "b", "ts": o.invoke, **common, "args": args})
            self.out.append({"ph": "e", "ts": max(end, o.invoke), **common})


def _metadata(what: str, pid: int, tid: int, **args: Any) -> Event:
    return {"ph": "M", "name": what, "pid": pid, "tid": tid, "ts": 0, "args": args}
