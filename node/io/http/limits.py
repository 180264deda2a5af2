"""The limits of an HTTP server. A starting node needs them before it loads the server, so this module imports no part of it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits of a node's HTTP server. Requests that exceed them are refused. Only a few may wait in a queue (`queue`)."""

    body_bytes: int = 1 << 20
    body_s: float = 20.0
    """Longest time for a body to arrive."""
    arriving_bytes: int = 32 << 20
    """Maximum total size of the bodies that are still being received."""
    reads: int = 8
    """How many requests that need only this node are handled at once. With more, each of them would take longer."""
    queue: int = 16
    """Maximum number of requests that wait in a queue while `reads` others are being handled."""
    queue_s: float = 0.1
    """Longest wait in that queue. After a longer wait the client has usually given up, so the answer would be wasted work."""
    waits: int = 64
    """How many requests that may wait for other nodes are handled at once: writes, and rankings that are `bounded`,
    `linearizable` or have a `min_index`. Their limit is separate, so that they cannot block all other requests when the cluster
    has no quorum."""
    waiting_queries: int = 256
    """The same for reads of the key-value store and queries of a plugin's machine. They wait by default, so they would take all
    of `waits` from the writes. Many may wait at once, because they share one round trip to a quorum. The number is half of the
    replica's queue (`queries_in_queue`), and is lowered to a quarter of `connections` if that is less."""
    checks: int = 32
    """How many requests for health, status and metrics are handled at once. They never queue behind other requests."""
    connections: int = 1024
    """Connections that may be open at once."""
    silent_s: float = 1.0
    """When all connections are in use, one whose client has been silent for this long is closed to make room for a new one."""
    idle_s: float = 20.0
    """If a client takes longer than this to read a response and send the next request, its connection is closed. That takes
    at least a round trip. Idle connections do not keep others out meanwhile, because of `silent_s`."""
    answer_s: float = 1.0
    """Longest wait for an answer that the replica gives without asking other nodes."""
    visible_s: float = 1.0
    """After a write was committed, the server waits at most this long until this node's replica has applied it, too."""
    drain_s: float = 1.0
    """Longest time for requests in progress to finish when the HTTP server stops."""
    new_connections: int = 256
    """Maximum number of new connections that are accepted at once. More are a sign of overload."""
    burst: int = 512
    """How many new connections are admitted despite signs of overload (`node.io.http.listen.Burst`)."""
