"""What the debugger shows of a run: the state of each node, the messages in flight, and what has happened to every log entry."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.core import EntryKind, Record, entry_position
from sim.explore.debug.language import FIELDS
from sim.explore.debug.paused_run import PausedRun
from sim.report.facts import seconds
from sim.virtual.hosts.describe import describe_host, leader_in, obstacles
from sim.virtual.hosts.disk_lanes import DiskLanes
from sim.virtual.hosts.host import Host
from sim.virtual.net.network import Link
from sim.virtual.records.trace import Moment, note_of

# ---------------------------------------------------------------------------------------------------- the cluster at one moment

COLUMNS: Final = ("node", "role", "term", "vote", "leader", *FIELDS[1:], "unsynced", "to it", "state")


@dataclass(slots=True, frozen=True)
class Transit:
    """A message in flight. `note`: its simple fields, as text. `at`: the virtual time in microseconds at which it will arrive;
    None: a fault delays it until the fault ends."""

    source: str
    dest: str
    message: str
    note: str
    at: int | None

    def line(self, now: int) -> str:
        """Returns the message as text. `now`: the virtual time."""
        when = "held back" if self.at is None else f"in {self.at - now:,} us"
        return f"{when:>13}  {self.source}->{self.dest} {self.message} {self.note}".rstrip()


def in_flight(run: PausedRun) -> list[Transit]:
    """Returns the messages that were sent and have not arrived, in the order of their arrival. Some of them may still be dropped,
    because a link is cut."""
    found = []
    for when, action, argument in sorted(run.timeline.pending.values(), key=lambda event: event[0]):
        link = getattr(action, "__self__", None)
        if isinstance(link, Link):  # the argument is a message with its number
            found.append(_transit(link, argument[0], when))
    held = [_transit(link, message, None) for link in run.world.network.links.values() for message in link.delayed]
    return found + held


def _transit(link: Link, message: Any, at: int | None) -> Transit:
    body = message[1] if type(message) is tuple else message  # messages of clients belong to a connection
    return Transit(link.source, link.dest, type(body).__name__, note_of(body), at)


def numbers(host: Host) -> dict[str, int]:
    """Returns the numbers of a node for the conditions of the debugger, such as `term > 4` (see `language.FIELDS`). Empty if the
    node's process does not run."""
    if host.replica is None:
        return {}
    view = host.replica.core.observe()
    values = (view.term, view.last_index, view.durable_index, view.commit_index, host.replica.state.applied_index)
    return dict(zip(FIELDS, values, strict=True))


def state_of(run: PausedRun, node: str) -> dict[str, Any]:
    """Returns the state of a node for JSON output."""
    host = run.world.hosts[node]
    syncs = [when for when, action, step in run.timeline.pending.values() if _is_sync(action, step, host)]
    row: dict[str, Any] = {
        "node": node,
        "running": host.running,
        "unsynced_bytes": host.disk.unsynced_bytes,
        "sync_ends_at": min(syncs, default=None),
        "explanation": describe_host(host),
    }
    if host.replica is not None:
        view = host.replica.core.observe()
        row |= {"role": view.role, "vote": view.voted_for, "leader": leader_in(view), **numbers(host)}
        row["first"], row["match"] = view.first_index, view.match_index
    return row


def _is_sync(action: Any, step: Any, host: Host) -> bool:
    """Whether a pending action of the timeline ends a sync that the node's current process has started."""
    lanes = getattr(action, "__self__", None)
    return isinstance(lanes, DiskLanes) and lanes is host.lanes and step[0] == host.life


def table(run: PausedRun) -> list[str]:
    """Returns a table with the state of each node, and below it a line for each active fault."""
    coming = in_flight(run)
    rows: list[Sequence[str]] = [COLUMNS]
    for name, host in run.world.hosts.items():
        state = state_of(run, name)
        values = [state.get(key) for key in ("role", "term", "vote", "leader", *FIELDS[1:])]
        cells = ["-" if value is None else str(value) for value in values]
        messages = sum(one.dest == name for one in coming)
        rows.append([name, *cells, f"{state['unsynced_bytes']:,}", str(messages), "; ".join(obstacles(host)) or "runs"])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]
    return [*lines, *faults(run)]


def faults(run: PausedRun) -> Iterator[str]:
    """Yields a line for each fault that is active."""
    for running in run.world.running:
        if running.course is not None:
            yield f"active fault {running.fault}"


def detail(run: PausedRun, node: str) -> list[str]:
    """Returns the state of one node as text, without its log entries and messages."""
    state = state_of(run, node)
    lines = [state["explanation"]]
    if state.get("match"):
        lines.append("peers have on disk: " + ", ".join(f"{peer} {index}" for peer, index in state["match"].items()))
    ends = state["sync_ends_at"]
    lines.append(f"disk: {state['unsynced_bytes']:,} bytes not synced" + (f"; a sync ends at {seconds(ends)} s" if ends else ""))
    return lines


# ------------------------------------------------------------------------------------------------------- the history of entries

CONTENTS: Final = {
    EntryKind.NOOP: "nothing",
    EntryKind.BLOCK: "commands",
    EntryKind.BLAKE3_BLOCK: "commands",
    EntryKind.DIGEST: "a digest entry",
    EntryKind.CHECKPOINT: "a checkpoint",
}


@dataclass(slots=True, frozen=True)
class EntryEvent:
    """Something that happened to an entry. `at`: virtual microseconds. `node`: the node, or the client that got an
    acknowledgement."""

    at: int
    node: str
    text: str


@dataclass(slots=True, frozen=True)
class StoredEntry:
    """An entry in the log of a node. `size`: in bytes."""

    index: int
    term: int
    contents: str
    size: int

    def describe(self) -> str:
        """Returns a description without the index."""
        return f"term {self.term}, {self.contents}, {self.size:,} bytes"

    def __str__(self) -> str:
        return f"{self.index}: {self.describe()}"


class EntryLog:
    """Records what happens to the log entries of a run. Create it before the run begins.

    If the protocol has records that contain one entry each (`ProtocolSubject.entry_record`), the whole log of each node is known.
    Otherwise only applied entries are."""

    def __init__(self, run: PausedRun) -> None:
        self._run = run
        self._record = run.world.protocol.entry_record
        self._logs: dict[str, dict[int, StoredEntry]] = {name: {} for name in run.world.names}
        self._events: dict[int, list[EntryEvent]] = {}
        observers = run.world.observers
        observers.recorded.append(self._recorded)
        observers.recovered.append(self._recovered)
        observers.entered.append(self._entered)

    def last(self, node: str, count: int) -> list[StoredEntry]:
        """Returns the last `count` entries of a node's log, as far as they are known."""
        log = self._logs[node]
        return [log[index] for index in sorted(log)[-count:]]

    def story(self, index: int) -> list[EntryEvent]:
        """Returns everything that happened to the entry at this index, in order."""
        found = [*self._reached(index), *self._events.get(index, [])]
        acknowledged = Counter(
            (done.returned, done.client)
            for done in self._run.world.history
            if done.op != "query" and done.index == index and done.returned is not None
        )
        found += [EntryEvent(at, client, f"gets {count} acknowledgements") for (at, client), count in acknowledged.items()]
        return sorted(found, key=lambda step: step.at)

    def versions(self, index: int) -> dict[str, str]:
        """Returns node -> the entry that it has at this index now. If the entry is not known, the text says whether there is
        one."""
        found = {}
        for name, host in self._run.world.hosts.items():
            stored = self._logs[name].get(index)
            last = host.replica.core.observe().last_index if host.replica is not None else 0
            if stored:
                known = stored.describe()
            elif last >= index:
                known = "it has an entry"
            else:
                known = "no entry"
            found[name] = known if host.replica is not None else f"does not run; had: {known}"
        return found

    def _reached(self, index: int) -> Iterator[EntryEvent]:
        """Yields the steps that the trace shows: a node has made the entry durable, has learned that it is committed, or has
        installed a snapshot that covers it."""
        before: dict[str, Moment] = {}
        for moment in self._run.trace.moments:
            if moment.kind == "log":
                old = before.get(moment.node)
                before[moment.node] = moment
                for key, text in (("durable_index", "has it on disk"), ("commit_index", "knows that it is committed")):
                    if moment.data[key] >= index > (old.data[key] if old else 0):
                        yield EntryEvent(moment.at, moment.node, text)
            elif moment.kind == "down":
                before.pop(moment.node, None)
            elif moment.kind == "event" and moment.data["name"] == "installed" and moment.data["fields"]["index"] >= index:
                yield EntryEvent(moment.at, moment.node, f"installs a snapshot up to entry {moment.data['fields']['index']}")

    # -------------------------------------------------------------------------------- called by the simulated cluster

    def _recorded(self, host: Host, records: Sequence[Record]) -> None:
        for kind, data in records:
            if kind == self._record:
                entry = _decoded(data)
                for old in _put(self._logs[host.name], entry):
                    text = f"drops its entry of term {old.term}, because entry {entry.index} is replaced"
                    self._note(old.index, host.name, text)
                self._note(entry.index, host.name, f"stores it: term {entry.term}, {entry.contents}, {entry.size:,} bytes")

    def _recovered(self, host: Host, records: Sequence[Record]) -> None:
        """A node has restarted: its log is what it has read from its disk."""
        if self._record is None:
            return
        before = self._logs[host.name]
        log: dict[int, StoredEntry] = {}
        for kind, data in records:
            if kind == self._record:
                _put(log, _decoded(data))
        self._logs[host.name] = log
        # If the journal has no entries, a snapshot covers those that were durable.
        last = max(log, default=self._durable(host.name))
        for index, old in before.items():
            if index > last:
                self._note(index, host.name, f"restarts without its entry of term {old.term}, which was not on its disk")

    def _durable(self, node: str) -> int:
        """Returns the last index that the node had on disk, as far as the trace shows."""
        logs = (moment for moment in reversed(self._run.trace.moments) if moment.kind == "log" and moment.node == node)
        return next((int(moment.data["durable_index"]) for moment in logs), 0)

    def _entered(self, host: Host, data: bytes) -> None:
        entry = _decoded(data)
        self._logs[host.name][entry.index] = entry
        self._note(entry.index, host.name, f"applies it: term {entry.term}")

    def _note(self, index: int, node: str, text: str) -> None:
        self._events.setdefault(index, []).append(EntryEvent(self._run.timeline.now, node, text))


def _put(log: dict[int, StoredEntry], entry: StoredEntry) -> list[StoredEntry]:
    """Store an entry in place of all from its index on. Returns those."""
    removed: list[StoredEntry] = []
    while entry.index + len(removed) in log:
        removed.append(log.pop(entry.index + len(removed)))
    log[entry.index] = entry
    return removed


def _decoded(data: bytes) -> StoredEntry:
    index, term, kind = entry_position(data)
    return StoredEntry(index, term, CONTENTS.get(EntryKind(kind), "unknown contents"), len(data))
