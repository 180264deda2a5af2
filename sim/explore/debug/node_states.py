"""Describes a simulated cluster at one moment: the state of each node, and the messages in flight."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sim.explore.debug.language import FIELDS
from sim.explore.debug.paused_run import PausedRun
from sim.report.facts import seconds
from sim.virtual.host import DiskLanes, Host, obstacles, of_host
from sim.virtual.network import Link
from sim.virtual.trace import note_of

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
        "explanation": of_host(host),
    }
    if host.replica is not None:
        view = host.replica.core.observe()
        row |= {"role": view.role, "vote": view.voted_for, "leader": view.facts.get("leader", view.leader), **numbers(host)}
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
