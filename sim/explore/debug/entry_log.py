"""Remembers what happened to every log entry of a simulated run: who stored it, replaced it, lost it or applied it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import EntryKind, Record, entry_position
from sim.explore.debug.paused_run import PausedRun
from sim.virtual.host import Host
from sim.virtual.trace import Moment

CONTENTS: Final = {
    EntryKind.NOOP: "nothing",
    EntryKind.BLOCK: "commands",
    EntryKind.BLAKE3_BLOCK: "commands",
    EntryKind.DIGEST: "a digest mark",
    EntryKind.CHECKPOINT: "a checkpoint",
}


@dataclass(slots=True, frozen=True)
class Step:
    """Something that happened to an entry. `at`: virtual microseconds. `node`: the node, or the client that got an
    acknowledgement."""

    at: int
    node: str
    text: str


@dataclass(slots=True, frozen=True)
class Stored:
    """An entry in the log of a node. `size`: in bytes."""

    index: int
    term: int
    contents: str
    size: int

    def __str__(self) -> str:
        return f"{self.index}: term {self.term}, {self.contents}, {self.size:,} bytes"


class EntryLog:
    """Records what happens to the log entries of a run. Create it before the run begins.

    If the protocol has records that contain one entry each (`ProtocolSubject.entry_record`), the whole log of each node is known.
    Otherwise only applied entries are."""

    def __init__(self, run: PausedRun) -> None:
        self._run = run
        self._record = run.world.protocol.entry_record
        self._logs: dict[str, dict[int, Stored]] = {name: {} for name in run.world.names}
        self._steps: dict[int, list[Step]] = {}
        observers = run.world.observers
        observers.recorded.append(self._recorded)
        observers.recovered.append(self._recovered)
        observers.entered.append(self._entered)

    def last(self, node: str, count: int) -> list[Stored]:
        """Returns the last `count` entries of a node's log, as far as they are known."""
        log = self._logs[node]
        return [log[index] for index in sorted(log)[-count:]]

    def story(self, index: int) -> list[Step]:
        """Returns everything that happened to the entry at this index, in order."""
        found = [*self._reached(index), *self._steps.get(index, [])]
        acknowledged = Counter(
            (done.returned, done.client)
            for done in self._run.world.history
            if done.op != "query" and done.index == index and done.returned is not None
        )
        found += [Step(at, client, f"gets {count} acknowledgements") for (at, client), count in acknowledged.items()]
        return sorted(found, key=lambda step: step.at)

    def versions(self, index: int) -> dict[str, str]:
        """Returns node -> the entry that it has at this index now. If the entry is not known, the text says whether there is
        one."""
        found = {}
        for name, host in self._run.world.hosts.items():
            stored = self._logs[name].get(index)
            last = host.replica.core.observe().last_index if host.replica is not None else 0
            known = str(stored).partition(": ")[2] if stored else "it has an entry" if last >= index else "no entry"
            found[name] = known if host.replica is not None else f"does not run; had: {known}"
        return found

    def _reached(self, index: int) -> Iterator[Step]:
        """Yields the steps that the trace shows: a node has made the entry durable, has learned that it is committed, or has
        installed a snapshot that covers it."""
        before: dict[str, Moment] = {}
        for moment in self._run.trace.moments:
            if moment.kind == "log":
                old = before.get(moment.node)
                before[moment.node] = moment
                for key, text in (("durable_index", "has it on disk"), ("commit_index", "knows that it is committed")):
                    if moment.data[key] >= index > (old.data[key] if old else 0):
                        yield Step(moment.at, moment.node, text)
            elif moment.kind == "down":
                before.pop(moment.node, None)
            elif moment.kind == "event" and moment.data["name"] == "installed" and moment.data["fields"]["index"] >= index:
                yield Step(moment.at, moment.node, f"installs a snapshot up to entry {moment.data['fields']['index']}")

    # -------------------------------------------------------------------------------- called by the simulated cluster

    def _recorded(self, host: Host, records: Sequence[Record]) -> None:
        for kind, data in records:
            if kind == self._record:
                entry = _decoded(data)
                self._store(host.name, entry, "stores it")

    def _store(self, node: str, entry: Stored, text: str) -> None:
        """Store an entry. The node's old entries from this index on are dropped."""
        log = self._logs[node]
        for old in _truncated(log, entry.index):
            self._add_step(old.index, node, f"drops its entry of term {old.term}, because entry {entry.index} is replaced")
        log[entry.index] = entry
        self._add_step(entry.index, node, f"{text}: term {entry.term}, {entry.contents}, {entry.size:,} bytes")

    def _recovered(self, host: Host, records: Sequence[Record]) -> None:
        """A node has restarted: its log is what it has read from its disk."""
        if self._record is None:
            return
        before = self._logs[host.name]
        log: dict[int, Stored] = {}
        for kind, data in records:
            if kind == self._record:
                entry = _decoded(data)
                _truncated(log, entry.index)
                log[entry.index] = entry
        self._logs[host.name] = log
        # If the journal has no entries, a snapshot covers those that were durable.
        last = max(log, default=self._durable(host.name))
        for index, old in before.items():
            if index > last:
                self._add_step(index, host.name, f"restarts without its entry of term {old.term}, which was not on its disk")

    def _durable(self, node: str) -> int:
        """Returns the last index that the node had on disk, as far as the trace shows."""
        logs = (moment for moment in reversed(self._run.trace.moments) if moment.kind == "log" and moment.node == node)
        return next((int(moment.data["durable_index"]) for moment in logs), 0)

    def _entered(self, host: Host, data: bytes) -> None:
        entry = _decoded(data)
        self._logs[host.name][entry.index] = entry
        self._add_step(entry.index, host.name, f"applies it: term {entry.term}")

    def _add_step(self, index: int, node: str, text: str) -> None:
        self._steps.setdefault(index, []).append(Step(self._run.timeline.now, node, text))


def _truncated(log: dict[int, Stored], first: int) -> list[Stored]:
    """Remove the entries from index `first` on, and return them."""
    removed = []
    while first in log:
        removed.append(log.pop(first))
        first += 1
    return removed


def _decoded(data: bytes) -> Stored:
    index, term, kind = entry_position(data)
    return Stored(index, term, CONTENTS.get(EntryKind(kind), "unknown contents"), len(data))
