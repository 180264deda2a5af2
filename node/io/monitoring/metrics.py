"""A node's metrics in Prometheus' text format, with names like etcd's. docs/reference/metrics.md lists them.

There are two kinds. Some are recorded by a method call when an event happens (`fsync`, `query`, ...). The others are computed
from the replica's status, which `update` sets whenever metrics are requested.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import prometheus_client
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from node.replica.status import full_ratios, known_usage

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

PREFIX: Final = "ridethrough"
ROLES: Final = ("follower", "precandidate", "candidate", "leader")

FSYNC_BUCKETS: Final = (0.000_064, 0.000_125, 0.000_25, 0.000_5, *(0.001 * 2**n for n in range(14)))
"""etcd's 14 buckets from 1 ms, and 4 smaller ones, because a disk with a protected write cache needs far less than a
millisecond."""
ROUND_TRIP_BUCKETS: Final = tuple(0.000_1 * 2**n for n in range(16))
REQUEST_BUCKETS: Final = tuple(0.000_25 * 2**n for n in range(16))
DIRECT_AT_ONCE: Final = 64

# (status key, metric, help text)
_GAUGES: Final = (
    ("term", "server_term", "Term of the protocol"),
    ("commit_index", "server_commit_index", "Index of the newest entry known to be committed"),
    ("applied_index", "server_applied_index", "Index of the newest entry that has been applied to the state"),
    ("durable_index", "server_durable_index", "Index of the newest entry that is durable on this node"),
    ("first_index", "server_first_index", "Index of the oldest entry held in memory"),
    ("last_index", "server_last_index", "Index of the newest entry in this node's log"),
    ("lost_up_to_index", "server_lost_up_to_index", "Newest entry that a damaged disk has lost, 0 if none is missing"),
    ("rolled_back_from_index", "server_rolled_back_from_index", "On an older copy of a disk: an entry of the later one, else 0"),
    ("conflict_index", "server_conflict_index", "Committed entry that differs from the leader's, or 0"),
    ("digest_agreed_index", "server_digest_agreed_index", "Newest index at which a majority had the same state digest"),
    ("quarantined", "server_quarantined", "1 if this node's state differs from the majority's"),
    (
        "replay_problem",
        "server_replay_stopped",
        "1 while a user's machine cannot give logged commands their acknowledged meaning",
    ),
    ("storage_stalled", "server_storage_stalled", "1 while the disk does not keep up"),
    ("age_us", "server_state_age_seconds", "Time since this node requested its last successful read barrier"),
    ("sessions", "server_sessions", "Client sessions that are open"),
    ("queries_waiting", "server_queries_waiting", "Queries in the replica's queue"),
    ("snapshot_index", "server_snapshot_index", "Index of the newest snapshot"),
    ("journal_bytes", "disk_journal_bytes", "Bytes of journal since the last snapshot"),
    ("longest_turn_us", "server_longest_turn_seconds", "Longest turn of the main loop, which also sends heartbeats"),
    ("connection_bytes", "server_connection_bytes", "Memory used by connections of peers and clients"),
    ("connection_bytes_peak", "server_connection_bytes_peak", "Highest value of connection_bytes so far"),
    ("disk_free_bytes", "disk_free_bytes", "Free bytes on the file system of the data folder"),
    ("disk_reserved_bytes", "disk_reserved_bytes", "Bytes reserved for votes, the next journal segment and snapshot"),
    ("disk_full", "disk_full", "1 while this node accepts no entries because its disk is full"),
    ("writes_refused_for_space", "server_writes_refused_for_space", "1 while this node refuses writes for lack of disk space"),
    ("disk_scarce", "disk_scarce", "1 while this node will soon accept no entries for lack of disk space"),
    ("on_battery", "server_on_battery", "1 while this node runs on battery power"),
    ("missed", "server_members_missed_by_clients", "Members that this node can reach, but clients cannot"),
    ("silent", "server_silent_members", "Members from which this node should receive messages, but does not"),
    ("slow", "server_slow_members", "Members that are much slower than the others"),
    ("behind", "server_members_behind", "Members that have not failed, but could not soon help to commit"),
    ("round_trip_us", "network_quorum_round_trip_seconds", "Shortest recent round trip to a quorum"),
    ("slow_links", "network_quorum_slow", "1 while this node's round trips to a quorum are too long for fresh_ms"),
    ("sync_us", "disk_quorum_sync_seconds", "Time that the disks of the quickest quorum take for a write"),
    ("slow_disks", "disk_quorum_slow", "1 while even the quickest quorum has slow disks"),
    ("timeout_us", "server_leader_timeout_seconds", "Present time-out of an election or a round; it grows in a slow cluster"),
    ("timing_advice", "server_timeouts_too_short", "Keys of [timing] that are too low for the distance between the members"),
    ("spare", "server_spare_members", "On a Raft leader or BFT member: how many more members may fail before writes stop"),
    ("critical_domains", "server_critical_domains", "Power domains without which nothing can be written"),
    ("newly_critical_domains", "server_newly_critical_domains", "Power domains that are critical because members fail or lag"),
    ("surge_percent", "model_surge_percent", "Share of interactions that went to surging items, highest in five minutes"),
    ("uptime_us", "server_uptime_seconds", "Time since the replica started"),
)
BY_MEMBER: Final = {
    "behind": ("server_member_behind", "1 for each member that has not failed, but could not soon help to commit"),
    "missed": ("server_member_missed_by_clients", "1 for each member that this node can reach, but clients cannot"),
    "silent": ("server_member_silent", "1 for each member from which this node should receive messages, but does not"),
    "slow": ("server_member_slow", "1 for each member that is much slower than the others"),
}
"""Status key that lists members -> the metric that has them in its label `member`, and its help text."""
_FACTS: Final = {
    "handover_hangs": ("server_handover_hangs", "1 while writes wait for a change of the BFT committee that does not end"),
    "snapshots_differ": ("server_snapshots_differ", "1 while this BFT member finds that the members' snapshots differ"),
}
"""Key of `facts` that has an explanation or None -> its metric, and its help text."""
_BOOLEANS: Final = frozenset(
    {"quarantined", "replay_problem", "storage_stalled", "disk_full", "disk_scarce", "writes_refused_for_space", "on_battery"}
)
_FAILED: Final = "server_proposals_failed"
_COUNTERS: Final = (
    ("commit_index", "server_proposals_committed", "Entries committed since the beginning of the log"),
    ("applied_index", "server_proposals_applied", "Entries applied since the beginning of the log"),
    ("commands_applied", "server_commands_applied", "Commands applied since the replica started"),
    ("queries_answered", "server_queries_answered", "Clients' queries answered since the replica started"),
    ("votes", "model_votes", "Votes of the interactions applied since the replica started, before the rule against floods"),
    ("faded_votes", "model_faded_votes", "Those of these votes that the rule against floods has taken away"),
)
_EXPIRED: Final = {"users": "model_expired_users", "items": "model_expired_items"}
"""What can expire -> its counter."""


class Metrics:
    """The metrics of one node, in a separate registry. All methods are thread-safe. Recording takes only microseconds."""

    def __init__(self, node: str = "", cluster: str = "", *, process: bool = True) -> None:
        """`process`: whether to include CPU time, memory and open files of the process."""
        # Otherwise the library would add a second series with the creation time to every counter. This setting is process-wide.
        prometheus_client.disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = CollectorRegistry()
        self._status = _StatusCollector()
        self.registry.register(self._status)
        if process:
            ProcessCollector(registry=self.registry)
        info = self._gauge("server_info", "Which node this is; always 1", ("node", "cluster"))
        info.labels(node, cluster).set(1)
        self._node = node
        self._lock = threading.Lock()
        self._children: dict[tuple[Any, ...], Any] = {}
        self._leader: tuple[str, int] | None = None
        self._direct: deque[tuple[str, float]] = deque()
        """(path, seconds) for each of `direct_rankings` that is not recorded yet."""

        self._leader_changes = self._counter("server_leader_changes_seen", "How often this node learnt of another leader or term")
        self._events = self._counter("server_events", "Events of the log, by name", ("event",))
        self._diverged = self._counter("server_divergences", "State digests that differed from the majority's")
        self._own_diverged = self._counter("server_own_divergences", "Digests of this node that differed from the majority's")
        self._slow_turns = self._counter("server_slow_turns", "Turns longer than 50 ms, by what took the most time", ("part",))
        self._fsync = self._histogram("disk_wal_fsync_duration_seconds", "Time of an fsync of the journal", FSYNC_BUCKETS)
        self._snapshot_bytes = self._gauge("disk_snapshot_bytes", "Size of the newest snapshot")
        self._snapshots = self._counter("disk_snapshots", "Snapshots taken or installed")
        self._round_trip = self._histogram(
            "network_peer_round_trip_time_seconds", "From a ping to its answer", ROUND_TRIP_BUCKETS, ("peer",)
        )
        self._peer_connected = self._gauge("network_peer_connected", "1 while this node is connected to the peer", ("peer",))
        self._clients = self._gauge("network_clients", "Clients connected over the binary protocol")
        self._queries = self._counter(
            "queries", "Queries by interface, consistency and outcome", ("via", "consistency", "outcome")
        )
        self._query_seconds = self._histogram(
            "query_seconds", "From a query to its answer", REQUEST_BUCKETS, ("via", "consistency")
        )
        self._http_requests = self._counter("http_requests", "HTTP requests by route and status", ("path", "status"))
        self._http_seconds = self._histogram("http_request_seconds", "Time of a request", REQUEST_BUCKETS, ("path",))
        self._http_turned_away = self._counter(
            "http_turned_away", "Rank requests refused without being handled, because of overload"
        )
        self._http_popular = self._counter("http_popular", "Rank requests answered with popular items, because of overload")
        self._http_connections = self._gauge("http_connections", "HTTP connections that are open")
        self._http_in_progress = self._gauge("http_requests_in_progress", "HTTP requests that are being handled or queued")

    # ------------------------------------------------------------------------------------------------- recording

    def fsync(self, seconds: float) -> None:
        """Record the duration of an fsync of the journal."""
        self._fsync.observe(seconds)

    def slow_turn(self, part: str) -> None:
        """Count a turn of the replica's loop that took too long. `part`: which part took the most time."""
        self._slow_turns.labels(part).inc()

    def peer_round_trip(self, peer: str, seconds: float) -> None:
        """Record the time from a ping to the peer's answer."""
        self._round_trip.labels(peer).observe(seconds)

    def peer_connected(self, peer: str, connected: bool | None) -> None:
        """Set whether this node is connected to a peer. None removes the metric of a peer that is not a member any more."""
        if connected is None:
            self._peer_connected.remove(peer)
        else:
            self._peer_connected.labels(peer).set(connected)

    def clients(self, count: int) -> None:
        """Set the number of connected clients."""
        self._clients.set(count)

    def leader(self, leader: str | None, term: int) -> None:
        """Report the leader that this node knows. Counts a leader change if leader or term differ from those of the last call.
        Does nothing if no leader is known (`leader` is None)."""
        if leader is None:
            return
        with self._lock:
            changed = self._leader != (leader, term)
            self._leader = (leader, term)
        if changed:
            self._leader_changes.inc()

    def event(self, name: str, fields: Mapping[str, Any] | None = None) -> None:
        """Count an event of the replica (`node.effects.Effects.events`), and record the values in its fields."""
        fields = fields or {}
        self._events.labels(name).inc()
        if name == "role":
            self.leader(fields.get("leader"), fields.get("term", 0))
        elif name == "snapshot":
            self._snapshots.inc()
            self._snapshot_bytes.set(fields.get("bytes", 0))
        elif name == "diverged":
            self._diverged.inc()
            if fields.get("node") == self._node:
                self._own_diverged.inc()

    def query(self, via: str, consistency: str, outcome: str, seconds: float) -> None:
        """Record a query that was answered or refused. `via`: the interface, always `http` at present. `outcome`: `ok`,
        `no_answer`, or the name of a `node.protocol.Code` in lower case."""
        self._child(self._queries, via, consistency, outcome).inc()
        self._child(self._query_seconds, via, consistency).observe(seconds)

    def http_request(self, path: str, status: int, seconds: float) -> None:
        """Record an HTTP response. `path`: the route's template, never the path that the client sent."""
        self._child(self._http_requests, path, status).inc()
        self._child(self._http_seconds, path).observe(seconds)

    def direct_rankings(self, path: str, seconds: float, count: int) -> None:
        """Record both the query and the response of successful rank requests with the consistency `any`. This is done in groups,
        because each ranking displaces the library's code from the processor's caches."""
        self._direct += [(path, seconds)] * count
        if len(self._direct) >= DIRECT_AT_ONCE:
            self._record_direct()

    def _record_direct(self) -> None:
        by_path: dict[str, list[float]] = {}
        with self._lock:
            while self._direct:
                path, seconds = self._direct.popleft()
                by_path.setdefault(path, []).append(seconds)
        for path, times in by_path.items():
            self._child(self._queries, "http", "any", "ok").inc(len(times))
            self._child(self._http_requests, path, 200).inc(len(times))
            for histogram in (self._child(self._query_seconds, "http", "any"), self._child(self._http_seconds, path)):
                for seconds in times:
                    histogram.observe(seconds)

    def rank_overload(self, turned_away: int, given_popular: int) -> None:
        """Count rank requests that were refused without being handled, or answered with popular items, because of overload."""
        self._http_turned_away.inc(turned_away)
        self._http_popular.inc(given_popular)

    def http_now(self, connections: Callable[[], float], in_progress: Callable[[], float]) -> None:
        """Set the functions that return the number of open HTTP connections and of requests in progress."""
        self._http_connections.set_function(connections)
        self._http_in_progress.set_function(in_progress)

    # ------------------------------------------------------------------------------------------------- reporting

    def update(self, status: Mapping[str, Any]) -> None:
        """Set the replica's status (`Replica.status`). A metric is left out if its value is missing or None. But for metrics that
        are either 0 or 1, None means 0. An empty status is an unknown one: all metrics of the status are left out."""
        self._status.status = dict(status)
        self.leader(status.get("leader"), status.get("term", 0))

    def render(self) -> bytes:
        """Returns all metrics as text (`CONTENT_TYPE`)."""
        self._record_direct()
        data: bytes = generate_latest(self.registry)
        return data

    # --------------------------------------------------------------------------------------------------- helpers

    def _child(self, metric: Any, *labels: Any) -> Any:
        """Returns `metric.labels(...)` from a cache, because that call takes longer than counting."""
        child = self._children.get((metric, *labels))
        if child is None:
            child = self._children[(metric, *labels)] = metric.labels(*labels)
        return child

    def _counter(self, name: str, text: str, labels: tuple[str, ...] = ()) -> Counter:
        return Counter(f"{PREFIX}_{name}", text, labels, registry=self.registry)

    def _gauge(self, name: str, text: str, labels: tuple[str, ...] = ()) -> Gauge:
        return Gauge(f"{PREFIX}_{name}", text, labels, registry=self.registry)

    def _histogram(self, name: str, text: str, buckets: tuple[float, ...], labels: tuple[str, ...] = ()) -> Histogram:
        return Histogram(f"{PREFIX}_{name}", text, labels, registry=self.registry, buckets=buckets)


def samples(status: Mapping[str, Any]) -> dict[str, list[float]]:
    """Returns the metrics that are computed from a replica's status: name -> its values, one for each set of labels."""
    return {f"{PREFIX}_{name}": [*values.values()] for name, _, _, values in _computed(status)}


class _StatusCollector(Collector):
    """Converts the latest status to metrics when they are requested. Leaves out values that are missing in the status."""

    def __init__(self) -> None:
        self.status: dict[str, Any] = {}

    def collect(self) -> Iterator[Metric]:
        counters = {_FAILED, *_EXPIRED.values(), *(name for _, name, _ in _COUNTERS)}
        for name, text, label, values in _computed(self.status) if self.status else ():
            kind = CounterMetricFamily if name in counters else GaugeMetricFamily
            family = kind(f"{PREFIX}_{name}", text, labels=[label] if label else [])
            for of, value in values.items():
                family.add_metric([of] if label else [], value)
            yield family


type _Computed = tuple[str, str, str, Mapping[str, float]]
"""(metric, help text, name of its label, label -> value). A metric without a label has one value, under an empty name."""


def _computed(status: Mapping[str, Any]) -> Iterator[_Computed]:
    """Yields the metrics that follow from a status. For speed, these are not objects of prometheus_client: drills read them
    several times a second."""
    role, leader = status.get("role"), status.get("leader")
    yield "server_has_leader", "1 if a leader is known", "", {"": float(leader is not None)}
    yield "server_is_leader", "1 if this node is the leader", "", {"": float(role == "leader")}
    yield "server_role", "1 for the current role of this node", "role", {name: float(name == role) for name in ROLES}
    for key, name, text in _COUNTERS:
        if status.get(key) is not None:
            yield name, text, "", {"": float(status[key])}
    for key, name, text in _GAUGES:
        value = _number(key, status)
        if value is not None:
            yield name, text, "", {"": value}
    for key, (name, text) in BY_MEMBER.items():
        yield name, text, "member", dict.fromkeys(status.get(key) or (), 1.0)
    facts = status.get("facts") or {}
    for key, (name, text) in _FACTS.items():
        if key in facts:
            yield name, text, "", {"": float(bool(facts[key]))}
    if status.get("age_us") is not None and status.get("fresh_us"):
        ratio = status["age_us"] / status["fresh_us"]
        yield "server_state_age_ratio", "Age of the state divided by fresh_ms; above 1, answers are stale", "", {"": ratio}
    yield _FAILED, "Commands refused instead of being proposed", "reason", _by_name(status.get("commands_refused"))
    if status.get("last_index") is not None and status.get("applied_index") is not None:
        pending = max(0, status["last_index"] - status["applied_index"])
        yield "server_proposals_pending", "Entries in this node's log that are not applied yet", "", {"": float(pending)}
    if not status.get("witness"):  # it has no state
        fresh = float(status.get("tier") == "fresh")
        yield "server_fresh", "1 while this node's state is recent enough to count as fresh", "", {"": fresh}
    text = "Whole days until a certificate of this node expires"
    yield "server_certificate_days_left", text, "certificate", _by_name(status.get("certificates"))
    if role == "leader":
        text = "Newest entry that the leader knows to be durable on each member"
        yield "server_match_index", text, "peer", _by_name(status.get("match_index"))
    yield from _of_usage(status)


def _of_usage(status: Mapping[str, Any]) -> Iterator[_Computed]:
    """Yields the metrics that compare the model with its limits."""
    for what, usage in known_usage(status).items():
        yield f"model_{what}", f"How many {what} the model has", "", {"": float(usage["used"])}
        yield f"model_max_{what}", f"How many {what} the model may have", "", {"": float(usage["limit"])}
        if what in _EXPIRED:
            yield _EXPIRED[what], f"Idle {what} that the model has dropped to make room", "", {"": float(usage["expired"])}
    if ratios := full_ratios(status):
        yield "model_full_ratio", "Share that is used of each limit at which the model refuses new data", "limit", ratios


def _number(key: str, status: Mapping[str, Any]) -> float | None:
    """Returns a value of the status as a number, or None if it is missing. Converts microseconds to seconds, booleans to 0 or 1,
    and collections to their length."""
    if key not in status:
        return None
    value = status[key]
    if key in _BOOLEANS:
        return float(bool(value))
    if isinstance(value, list | dict):
        return float(len(value))
    if value is None:
        return None
    return value / 1e6 if key.endswith("_us") else float(value)


def _by_name(values: Mapping[str, int] | None) -> dict[str, float]:
    return {name: float(value) for name, value in sorted((values or {}).items())}
