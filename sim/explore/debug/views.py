"""What the debugger shows of a run: the state of each node, the messages in flight, and what has happened to every log entry."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.core import EntryKind, Record, entry_kind, entry_position
from sim.explore.debug.language import FIELDS
from sim.explore.debug.paused_run import PausedRun
from sim.report.facts import seconds
from sim.report.logs.commands import entry_in_words
from sim.report.logs.messages import describe_message, fields_of
from sim.report.logs.view import ClusterView
from sim.report.logs.watch import LogWatch
from sim.virtual.hosts.describe import describe_host
from sim.virtual.hosts.disk_lanes import DiskLanes
from sim.virtual.hosts.host import Host
from sim.virtual.net.network import Link
from sim.virtual.records.description import describe_core, leader_in
from sim.virtual.records.trace import Moment
from sim.virtual.walks.traced import TracedWalk
from sim.virtual.world import World

# ---------------------------------------------------------------------------------------------------- the cluster at one moment

SHOWN_ENTRIES: Final = 8
"""How many entries of each log the table has."""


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
        when = "held back" if self.at is None else f"in {max(self.at - now, 0):,} us"
        return f"{when:>13}  {describe_message(self.source, self.dest, self.message, self.note)}"


def in_flight(run: PausedRun) -> list[Transit]:
    """Returns the messages that were sent and have not arrived, in the order of their arrival. Some of them may still be dropped,
    because a link is cut. Of a walk, these are only the messages that one of its steps delivers."""
    if isinstance(run.world.walk, TracedWalk):
        letters = [(letter, at) for letter, at in run.world.walk.under_way() if at is not None]
        return [_transit(letter.sender, letter.receiver, letter.message, at) for letter, at in letters]
    found = []
    for when, action, argument in sorted(run.timeline.pending.values(), key=lambda event: event[0]):
        link = getattr(action, "__self__", None)
        if isinstance(link, Link):  # the argument is a message with its number
            found.append(_transit(link.source, link.dest, argument[0], when))
    for link in run.world.network.links.values():
        found += [_transit(link.source, link.dest, message, None) for message in link.delayed]
    return found


def lost(run: PausedRun) -> list[Transit]:
    """Returns the messages of a walk that have been sent, and that none of its steps delivers."""
    if not isinstance(run.world.walk, TracedWalk):
        return []
    return [_transit(one.sender, one.receiver, one.message, at) for one, at in run.world.walk.under_way() if at is None]


def _transit(source: str, dest: str, message: Any, at: int | None) -> Transit:
    body = message[1] if type(message) is tuple else message  # messages of clients belong to a connection
    return Transit(source, dest, type(body).__name__, fields_of(body), at)


def numbers(world: World, node: str) -> dict[str, int]:
    """Returns the numbers of a node for the conditions of the debugger, such as `term > 4` (see `language.FIELDS`). Empty if the
    node's process does not run."""
    core = world.core(node)
    if core is None:
        return {}
    view = core.observe()
    values = (view.term, view.last_index, view.durable_index, view.commit_index, world.hosts[node].applied)
    return dict(zip(FIELDS, values, strict=True))


def state_of(run: PausedRun, node: str) -> dict[str, Any]:
    """Returns the state of a node for JSON output."""
    world = run.world
    host, core = world.hosts[node], world.core(node)
    syncs = [when for when, action, step in run.timeline.pending.values() if _is_sync(action, step, host)]
    row: dict[str, Any] = {
        "node": node,
        "running": core is not None,
        "unsynced_bytes": host.disk.unsynced_bytes if world.walk is None else world.walk.hosts[node].unsynced_bytes,
        "sync_ends_at": min(syncs, default=None),
        "explanation": describe_host(host),
    }
    if core is not None:
        view = core.observe()
        row |= {"role": view.role, "vote": view.voted_for, "leader": leader_in(view), **numbers(world, node)}
        row["first"], row["match"] = view.first_index, view.match_index
        if world.walk is not None:
            row["explanation"] = describe_core(view, host.applied)
    return row


def _is_sync(action: Any, step: Any, host: Host) -> bool:
    """Whether a pending action of the timeline ends a sync that the node's current process has started."""
    lanes = getattr(action, "__self__", None)
    return isinstance(lanes, DiskLanes) and lanes is host.lanes and step[0] == host.life


def table(run: PausedRun, watch: LogWatch) -> list[str]:
    """Returns the table that scripts print, with further columns, and below it a line for each active fault."""
    world, coming = run.world, in_flight(run)
    states = {name: state_of(run, name) for name in world.names}
    more = {key: {name: state.get(key) for name, state in states.items()} for key in ("applied", "last", "leader")}
    more["unsynced"] = {name: f"{state['unsynced_bytes']:,}" for name, state in states.items()}
    more["to it"] = {name: sum(one.dest == name for one in coming) for name in states}
    nodes = {name: watch.node(name) for name in world.names}
    return ClusterView(run.timeline.now, nodes, world.protocol.byzantine, SHOWN_ENTRIES, list(faults(run))).lines(more)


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


CONTENTS: Final[dict[int, str]] = {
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
    """An entry in the log of a node, with its encoding. `machine`: the state machine that its commands are for."""

    index: int
    term: int
    encoded: bytes
    machine: str

    def describe(self) -> str:
        """Returns a description without the index."""
        return f"term {self.term}, {entry_in_words(self.encoded, self.machine)}, {len(self.encoded):,} bytes"

    def as_json(self) -> dict[str, Any]:
        contents = CONTENTS.get(entry_kind(self.encoded), "unknown contents")
        command = entry_in_words(self.encoded, self.machine)
        return {"index": self.index, "term": self.term, "contents": contents, "size": len(self.encoded), "command": command}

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
        for name in self._run.world.names:
            stored, core = self._logs[name].get(index), self._run.world.core(name)
            last = core.observe().last_index if core is not None else 0
            if stored:
                known = stored.describe()
            elif last >= index:
                known = "it has an entry"
            else:
                known = "no entry"
            found[name] = known if core is not None else f"does not run; had: {known}"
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
                entry = self._decoded(data)
                for old in _put(self._logs[host.name], entry):
                    text = f"drops its entry of term {old.term}, because entry {entry.index} is replaced"
                    self._note(old.index, host.name, text)
                self._note(entry.index, host.name, f"stores it: {entry.describe()}")

    def _recovered(self, host: Host, records: Sequence[Record]) -> None:
        """A node has restarted: its log is what it has read from its disk."""
        if self._record is None:
            return
        before = self._logs[host.name]
        log: dict[int, StoredEntry] = {}
        for kind, data in records:
            if kind == self._record:
                _put(log, self._decoded(data))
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
        entry = self._decoded(data)
        self._logs[host.name][entry.index] = entry
        self._note(entry.index, host.name, f"applies it: term {entry.term}")

    def _decoded(self, data: bytes) -> StoredEntry:
        index, term, _ = entry_position(data)
        return StoredEntry(index, term, data, self._run.world.plan.machine)

    def _note(self, index: int, node: str, text: str) -> None:
        self._events.setdefault(index, []).append(EntryEvent(self._run.timeline.now, node, text))


def _put(log: dict[int, StoredEntry], entry: StoredEntry) -> list[StoredEntry]:
    """Store an entry in place of all from its index on. Returns those."""
    removed: list[StoredEntry] = []
    while entry.index + len(removed) in log:
        removed.append(log.pop(entry.index + len(removed)))
    log[entry.index] = entry
    return removed
