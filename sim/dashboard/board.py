"""Collects what is known about a cluster, and turns it into frames: the state of the whole cluster at one moment, as plain data.

This module has no clock and no I/O. Times are microseconds of the caller's clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from sim.dashboard.events import describe

STEP_US: Final = 250_000
"""Time from one frame to the next."""
KINDS: Final = ("writes", "reads")
"""Kinds of requests: updates of the model, and rank requests. If the cluster runs a key-value store instead: writes and reads."""

_UNKNOWN: Final = {"term": 0, "commit": 0, "applied": 0, "tier": "stale"}
"""Values of a node that has not sent a complete status yet."""

Pair = tuple[str, str]
"""A direction: (sender, receiver)."""


@dataclass(slots=True)
class Requests:
    """Requests of one kind since the last frame. `timed`: how many latencies are known. `total_us`: their sum."""

    count: int = 0
    timed: int = 0
    total_us: int = 0


@dataclass(slots=True)
class Board:
    """The latest known state of a cluster. `domains`: node -> its power domain (the nodes with a common power supply)."""

    domains: Mapping[str, str]
    dark: set[str] = field(default_factory=set)
    """Domains without power."""
    silenced: set[str] = field(default_factory=set)
    """Domains that are cut off from the network but have power."""
    faults: dict[str, list[Pair]] = field(default_factory=dict)
    """Label of each active partition -> the directions in which nothing is delivered."""
    phases: dict[str, str] = field(default_factory=dict)
    """Node -> state of its process (`sim.local.supervisor.node_processes.Phase`), if it is known."""
    _samples: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    _requests: dict[str, Requests] = field(default_factory=lambda: {kind: Requests() for kind in KINDS})
    _events: list[dict[str, Any]] = field(default_factory=list)
    _leader: tuple[str, int] = ("", -1)
    _last_us: int | None = None

    def sample(self, row: Mapping[str, Any]) -> None:
        """Add a sample of a node's status (`sim.check.run.samples`)."""
        node, term = row["node"], row.get("term", 0)
        if self.domains.get(node) in self.dark:
            self._samples.pop(node, None)  # this status was still being sent when the power was cut
            return
        # An event `role` contains only the role and the term. The node's other values stay as they were.
        self._samples[node] = {**_UNKNOWN, **self._samples.get(node, {}), **row} if "event" in row else row
        if row.get("role") == "leader" and term >= self._leader[1] and (node, term) != self._leader:
            self._leader = node, term
            self._add_event(row["t"], "leader", f"{node} leads, term {term}")

    def event(self, event: Mapping[str, Any]) -> None:
        """Add an event of power, processes, links or alarms (a line of `events.jsonl` or `metrics.jsonl`) to the list that
        `take_events` returns. To apply it to the state of power and links as well, call `change`."""
        found = describe(event)
        if found is not None:
            self._add_event(time_of(event), *found)

    def change(self, event: Mapping[str, Any]) -> None:
        """Apply an event to the state of power and links. Needed for recordings, where only events tell this state."""
        name, domain = event["event"], event.get("domain", "")
        domains = set(self.domains.values()) if domain == "all" else {domain}
        if name == "cut":
            self.dark |= domains
        elif name == "restore":
            self.dark -= domains
        elif name == "silence":
            self.silenced.add(domain)
        elif name == "unsilence":
            self.silenced.discard(domain)
        elif name == "partition":
            self.faults[event["label"]] = [(sender, receiver) for sender, receiver in event["pairs"]]
        elif name == "heal":
            self.faults.pop(event["label"], None)

    def forget_nodes(self) -> None:
        """Clear the state of power, links and nodes, because the cluster is not running. All processes then count as stopped."""
        for known in (self.dark, self.silenced, self.faults, self._samples):
            known.clear()
        self.phases = dict.fromkeys(self.domains, "stopped")

    def add_requests(self, kind: str, count: int) -> None:
        """Add `count` successful requests of a kind (`KINDS`). `add_latency` adds their latency, if it is known."""
        self._requests[kind].count += count

    def add_latency(self, kind: str, count: int, total_us: int) -> None:
        """Add the latency of `count` requests: `total_us` for all of them together."""
        requests = self._requests[kind]
        requests.timed += count
        requests.total_us += total_us

    def _add_event(self, t: int, kind: str, text: str) -> None:
        self._events.append({"t": t, "kind": kind, "text": text})

    def take_events(self) -> list[dict[str, Any]]:
        """Return the events since the last call: `t`, `kind` and `text`."""
        events, self._events = self._events, []
        return events

    def frame(self, now: int) -> dict[str, Any]:
        """Return the current state, and the rates and latencies since the last frame. docs/how-to/watch-a-cluster.md explains the
        fields."""
        seconds = max(now - self._last_us, 1) / 1e6 if self._last_us is not None else STEP_US / 1e6
        self._last_us = now
        commits = [row["commit"] for row in self._samples.values() if row.get("role") is not None]
        frame: dict[str, Any] = {
            "t": now,
            "nodes": {node: self._node(node, max(commits, default=0)) for node in self.domains},
            "dark": sorted(self.dark),
            "silenced": sorted(self.silenced),
            "blocked": sorted({pair for pairs in self.faults.values() for pair in pairs}),
        }
        for kind, requests in self._requests.items():
            mean = round(requests.total_us / requests.timed / 1000, 2) if requests.timed else None
            frame[kind] = {"per_s": round(requests.count / seconds, 1), "ms": mean}
            self._requests[kind] = Requests()
        return frame

    def _node(self, node: str, commit: int) -> dict[str, Any]:
        """Return what a frame contains about a node. `commit`: the highest commit index of all nodes."""
        row = self._samples.get(node, {})
        if self.domains[node] in self.dark:
            return {"state": "no power"}
        if row.get("role") is None:
            phase = self.phases.get(node, "serving")
            return {"state": "no answer", "why": row.get("reason", "")} if phase == "serving" else {"state": phase}
        age = row.get("age_us")
        return {
            "state": row["role"],
            "term": row["term"],
            "applied": row["applied"],
            "lag": max(0, commit - row["applied"]),
            "tier": "quarantined" if row.get("quarantined") else row["tier"],
            "age_ms": None if age is None else round(age / 1000, 1),
            "disk_free": row.get("disk_free"),
        }


def time_of(row: Mapping[str, Any]) -> int:
    """Return the time of an event or a sample. An event's `at_us` is exact; `t` is when the event was recorded."""
    return int(row.get("at_us") or row["t"])


def rates(frames: Iterable[Mapping[str, Any]]) -> dict[str, dict[str, float | None]]:
    """Return for each kind of request the mean rate `per_s` and the mean latency `ms` over several frames. The latency is None if
    it is not known."""
    shown = list(frames)
    found: dict[str, dict[str, float | None]] = {}
    for kind in KINDS:
        latencies = [frame[kind]["ms"] for frame in shown if frame[kind]["ms"] is not None]
        found[kind] = {
            "per_s": round(sum(frame[kind]["per_s"] for frame in shown) / len(shown), 1) if shown else 0.0,
            "ms": round(sum(latencies) / len(latencies), 2) if latencies else None,
        }
    return found
