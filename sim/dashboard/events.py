"""Describes events of a cluster in words."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from sim.local.process import ended

Event = Mapping[str, Any]


def describe(event: Event) -> tuple[str, str] | None:
    """Return the kind of an event (`bad`, `good` or `note`) and a sentence. Returns None for events that are not shown, such
    as the expected end of a process. `event`: a line of `events.jsonl`, or one of `metrics.jsonl` with the field `event`."""
    found = _TEXTS.get(event["event"])
    text = found[1](event) if found is not None else ""
    return (found[0], text) if found is not None and text else None


def _cut(event: Event) -> str:
    lost = sum(loss["dropped_bytes"] for loss in event.get("losses", {}).values())
    return f"{_domain(event)} lost its power" + (f"; {lost:,} unsynced bytes dropped" if lost else "")


def _restore(event: Event) -> str:
    dark = f", after {event['dark_us'] / 1e6:.1f} s without" if "dark_us" in event else ""
    return f"{_domain(event)} has power again{dark}"


def _domain(event: Event) -> str:
    return "every domain" if event["domain"] == "all" else f"domain {event['domain']}"


def _exit(event: Event) -> str:
    return "" if event.get("expected") else f"{event['node']} {ended({'code': event['code'], 'tail': event['tail']})}"


def _alarm(event: Event) -> str:
    return f"alarm {event['alarm']} ({event['node']})" if event.get("raised") else ""


def _links(pairs: Sequence[Sequence[str]]) -> str:
    """Name the links of a fault, or only count them if there are more than three. A link that is affected in only one direction
    gets an arrow."""
    both = {frozenset(pair) for pair in pairs if list(reversed(pair)) in [list(other) for other in pairs]}
    names = ["–".join(sorted(link)) for link in sorted(both, key=sorted)]
    names += [f"{sender}→{receiver}" for sender, receiver in pairs if frozenset((sender, receiver)) not in both]
    return ", ".join(names) if len(names) <= 3 else f"{len(names)} links"


_TEXTS: Final[dict[str, tuple[str, Callable[[Event], str]]]] = {
    "cut": ("bad", _cut),
    "restore": ("good", _restore),
    "silence": ("bad", lambda event: f"{_domain(event)} is cut off from the network"),
    "unsilence": ("good", lambda event: f"{_domain(event)} is connected again"),
    "partition": ("bad", lambda event: f"cut: {_links(event['pairs'])}"),
    "delay": ("bad", lambda event: f"delayed: {_links(event['pairs'])}"),
    "rate": ("bad", lambda event: f"slowed down: {_links(event['pairs'])}"),
    "heal": ("good", lambda event: f"ended: {event['label']}"),
    "pause": ("bad", lambda event: f"{event['node']} is paused"),
    "resume": ("good", lambda event: f"{event['node']} continues"),
    "exit": ("bad", _exit),
    "ready": ("good", lambda event: f"{event['node']} serves"),
    "battery": ("note", lambda event: f"{_domain(event)} runs on {'battery' if event['on'] else 'mains power'}"),
    "alarm": ("note", _alarm),
    "down": ("note", lambda event: "the cluster was stopped"),
}
"""Name of an event -> its kind, and a function that returns a sentence or an empty text."""
