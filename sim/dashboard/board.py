"""Collects what is known about a cluster, and turns it into frames: the state of the whole cluster at one moment, as plain data.

This module has no clock and no I/O. Times are microseconds of the caller's clock.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from node.io.monitoring.alarms import BY_NAME
from sim.faults.catalogue import IN_SCENARIOS, cuts_links
from sim.faults.fault_keys import FaultKeys
from sim.faults.node_faults import kind_begun_by, last_event
from sim.local.process import ended

STEP_US: Final = 250_000
"""Time from one frame to the next."""
KINDS: Final = ("writes", "reads")
"""Kinds of requests: updates of the model, and rank requests. With any other state machine: writes and reads."""

NO_ANSWER: Final = "no answer"
"""In a frame, the `state` of a node that runs and does not answer."""

NO_QUORUM: Final = "No quorum: no node that answers is in touch with enough others. Writes wait, and answers grow older."
"""What is shown while a frame's `no_quorum` is true."""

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


@dataclass(slots=True, kw_only=True)
class Board:
    """The latest known state of a cluster. `domains`: node -> its power domain."""

    domains: Mapping[str, str]
    dark: set[str] = field(default_factory=set)
    """Domains without power."""
    silenced: set[str] = field(default_factory=set)
    """Domains that are cut off from the network but have power."""
    faults: dict[str, list[Pair]] = field(default_factory=dict)
    """Label of each active partition -> the directions in which nothing is delivered."""
    phases: dict[str, str] = field(default_factory=dict)
    """Node -> state of its process (`sim.local.results.Phase`), if it is known."""
    _samples: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    _requests: dict[str, Requests] = field(default_factory=lambda: {kind: Requests() for kind in KINDS})
    _events: list[dict[str, Any]] = field(default_factory=list)
    _leader: tuple[str, int] = ("", -1)
    _last_us: int | None = None

    def sample(self, row: Mapping[str, Any]) -> None:
        """Add a sample of a node's status (`sim.report.run_folder`)."""
        node, term = row["node"], row.get("term", 0)
        if self.domains.get(node) in self.dark:
            self._samples.pop(node, None)  # this status was still being sent when the power was cut
            return
        if "term" not in row:
            self._sample_without_term(row)
            return
        # An event `role` contains only the role and the term. The node's other values stay as they were.
        self._samples[node] = {**_UNKNOWN, **self._samples.get(node, {}), **row} if "event" in row else row
        if row.get("role") == "leader" and term >= self._leader[1] and (node, term) != self._leader:
            self._leader = node, term
            self._add_event(row["t"], "leader", f"{node} leads, term {term}")

    def _sample_without_term(self, row: Mapping[str, Any]) -> None:
        """Add a sample of a node that did not answer, or that runs another program, of which only the role is known."""
        node = row["node"]
        # No term tells an old leader from a new one, and both may claim the role for a while. So only a change is an event.
        if row.get("role") == "leader" and self._samples.get(node, {}).get("role") != "leader":
            self._add_event(row["t"], "leader", f"{node} leads")
        self._samples[node] = row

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
        elif cuts_links(name):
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
        """Return the current state, and the rates and latencies since the last frame. docs/how-to/monitor-a-cluster.md explains
        the fields."""
        seconds = max(now - self._last_us, 1) / 1e6 if self._last_us is not None else STEP_US / 1e6
        self._last_us = now
        commits = [row["commit"] for row in self._samples.values() if row.get("role") is not None and "term" in row]
        frame: dict[str, Any] = {
            "t": now,
            "nodes": {node: self._node(node, max(commits, default=0)) for node in self.domains},
            "dark": sorted(self.dark),
            "silenced": sorted(self.silenced),
            "blocked": sorted({*pairs for pairs in self.faults.values()}),
        }
        frame["no_quorum"] = _has_no_quorum(frame["nodes"].values())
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
            return {"state": NO_ANSWER, "why": row.get("reason", "")} if phase == "serving" else {"state": phase}
        if "term" not in row:
            return {"state": row["role"]}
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


def _has_no_quorum(nodes: Collection[Mapping[str, Any]]) -> bool:
    """Return whether the nodes of a frame show that there is no quorum. Only a quorum can make a node's state fresh. Nodes of
    other programs have no tier, and so show nothing."""
    tiers = {node.get("tier") for node in nodes}
    states = {node["state"] for node in nodes}
    is_dark = "no power" in states and states <= {"no power", "stopped", "exited"}
    return is_dark or ("stale" in tiers and "fresh" not in tiers)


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


Event = Mapping[str, Any]


def describe(event: Event) -> tuple[str, str] | None:
    """Return the kind of an event (`bad`, `good` or `note`) and a sentence. Returns None for events that are not shown, such
    as the expected end of a process. `event`: a line of `events.jsonl`, or one of `metrics.jsonl` with the field `event`."""
    if event["event"] not in _TEXTS:
        return _describe_fault(event)
    kind, to_text = _TEXTS[event["event"]]
    text = to_text(event)
    return (kind, text) if text else None


def _describe_fault(event: Event) -> tuple[str, str] | None:
    """Describe the beginning or the end of a fault in the words of the catalogue."""
    fields = {**asdict(FaultKeys()), **event, "links": _links(event.get("pairs", ()))}
    begun = IN_SCENARIOS.get(kind_begun_by(event))
    if begun is not None and begun.shown:
        return "bad", begun.shown.format_map(fields)
    for kind in IN_SCENARIOS.values():
        if kind.hits_running_node and last_event(kind.name) == event["event"]:
            return "good", kind.shown_at_end.format_map(fields)
    return None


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
    if not event.get("raised"):
        return ""
    alarm = BY_NAME.get(event["alarm"])
    if alarm is not None and alarm.is_observation:
        return f"alarm {alarm.headline([event['node']], event.get('silent', ()))}"
    return f"alarm {event['alarm']} ({event['node']})"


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
    "heal": ("good", lambda event: f"ended: {event['label']}"),
    "start": ("good", lambda event: f"{event['node']} is started"),
    "exit": ("bad", _exit),
    "ready": ("good", lambda event: f"{event['node']} serves"),
    "battery": ("note", lambda event: f"{_domain(event)} runs on {'battery' if event['on'] else 'mains power'}"),
    "alarm": ("note", _alarm),
    "down": ("note", lambda event: "the cluster was stopped"),
}
"""Name of an event -> its kind, and a function that returns a sentence or an empty text."""
