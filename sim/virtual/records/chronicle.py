"""Remembers who committed each entry, who led each term and who restarted, to tell how a fork came about."""

from dataclasses import dataclass
from typing import Final
from zlib import crc32

from consensus.core import CoreView, entry_payload, entry_position

MAX_EVENTS: Final = 16
"""A longer story keeps its beginning and its end."""
SHORT_PAYLOAD_BYTES: Final = 40


@dataclass(slots=True)
class Commit:
    """A node hands out an entry. `term` is that of the node at this moment, and may be later than that of the entry."""

    at: int
    node: str
    term: int
    entry: bytes


class Chronicle:
    """The events of one run that bear on its log. Times are in microseconds."""

    def __init__(self) -> None:
        self.commits: list[Commit] = []
        """The first commit of each index, from index 1 on."""
        self.leaders: dict[int, tuple[int, str]] = {}
        """Term -> since when it has a leader, and which."""
        self._events: list[tuple[int, str]] = []

    def copy(self) -> Chronicle:
        other = Chronicle()
        other.commits = self.commits.copy()
        other.leaders = self.leaders.copy()
        other._events = self._events.copy()
        return other

    def note_restart(self, at: int, before: CoreView, after: CoreView) -> None:
        """Note the views of a node before and after a restart. A loss need not be a mistake, if it has told nobody."""
        lost = []
        if after.term < before.term:
            lost.append(f"falls back from term {before.term} to {after.term}")
        if after.term <= before.term and before.voted_for not in (None, after.voted_for):
            lost.append(f"has lost its vote for {before.voted_for} in term {before.term}")
        if after.last_index < before.last_index:
            lost.append(f"has lost its log after index {after.last_index}")
        self._events.append((at, ", and ".join([f"{after.node} restarts", *lost])))

    def note_truncation(self, at: int, before: CoreView, after: CoreView) -> None:
        self._events.append((at, f"{after.node} cuts its log back from index {before.last_index} to {after.last_index}"))

    def note_leader(self, at: int, view: CoreView) -> str:
        """Note the view of a node that leads. Returns the first leader of its term."""
        is_first = view.term not in self.leaders
        _, first = self.leaders.setdefault(view.term, (at, view.node))
        if is_first or first != view.node:
            text = f"{view.node} becomes the leader of term {view.term}, with a log that ends at index {view.last_index}"
            self._events.append((at, text))
        return first

    def fork(self, second: Commit) -> str:
        """Returns the story of a commit that contradicts the first one at its index."""
        index = entry_position(second.entry)[0]
        first = self.commits[index - 1]
        lines = [f"{second.node} applies another entry at index {index} than {first.node} did"]
        began = first.at
        commits = []
        for name, commit in (("A", first), ("B", second)):
            term = entry_position(commit.entry)[1]
            origin = f"was proposed in term {term}"
            if term in self.leaders:
                elected_at, leader = self.leaders[term]
                origin += f", which {leader} led"
                began = min(began, elected_at)
            lines.append(f"Entry {name} ({_contents(commit.entry)}) {origin}.")
            commits.append((commit.at, f"{commit.node} commits entry {name}, in term {commit.term}"))
        events = sorted([*self._events_since(began), *commits], key=lambda event: event[0])
        return "\n".join([*lines, *map(_line, events)])

    def with_events(self, headline: str, began: int = 0) -> str:
        """Returns a finding, followed by what has happened since `began`."""
        return "\n".join([headline, *map(_line, self._events_since(began))])

    def _events_since(self, began: int) -> list[tuple[int, str]]:
        events = [event for event in self._events if event[0] >= began]
        if len(events) <= MAX_EVENTS + 1:
            return events
        half = MAX_EVENTS // 2
        gap = events[half][0], f"({len(events) - MAX_EVENTS} further events)"
        return [*events[:half], gap, *events[-half:]]


def _line(event: tuple[int, str]) -> str:
    at, text = event
    return f"  {at / 1e6:.6f} s: {text}"


def _contents(entry: bytes) -> str:
    payload = entry_payload(entry)
    if not payload:
        return "empty"
    if len(payload) <= SHORT_PAYLOAD_BYTES and payload.isascii() and payload.decode().isprintable():
        return f'"{payload.decode()}"'
    return f"{len(payload):,} bytes with the checksum {crc32(payload):08x}"
