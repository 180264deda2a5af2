"""Divides the file descriptors of a node's process, so that clients cannot use up those that its disk and its peers need."""

from __future__ import annotations

import resource
from dataclasses import dataclass
from typing import Final

from node.io.config.config import NodeConfig
from node.io.http.limits import Limits
from node.io.server.http_thread import MAX_CALLERS
from node.io.server.incoming import MAX_CLOSING, MAX_GREETING, NODE_CONNECTIONS
from node.io.server.recovery import NodeFailed

FILES: Final = 64
"""For journal, snapshots, log, certificates, listening sockets and the loops of the threads."""
PER_MEMBER: Final = 6 + NODE_CONNECTIONS + MAX_CALLERS
"""Two connections in each direction, a lookup of its name, and the connections for writes that arrive over HTTP at it or here."""
LATER_MEMBERS: Final = 2
"""Descriptors are set aside for this many members that the configuration does not name yet."""
LEAST_FOR_CLIENTS: Final = 64
"""A node does not start if fewer descriptors are left for clients."""


@dataclass(frozen=True, slots=True)
class ClientLimits:
    """How many connections of clients a node allows."""

    clients: int
    """On the port `listen`."""
    http: int
    http_new: int
    """HTTP connections that are accepted, and wait until they count towards `http`."""
    warning: str = ""
    """For the operator, if these are lower than configured."""


def client_limits(config: NodeConfig, allowed: int | None = None) -> ClientLimits:
    """Return the limits on clients. If the process may not open enough files, all are lowered by the same factor. `allowed`: how
    many it may open; None: its present limit. Raises NodeFailed if that is too few to run a node."""
    if allowed is None:
        allowed = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    own = FILES + MAX_GREETING + 2 * MAX_CLOSING + (len(config.members) + LATER_MEMBERS) * PER_MEMBER
    usual = Limits()
    wanted = [config.limits.max_clients, *((0, 0) if config.http is None else (usual.connections, usual.new_connections))]
    total, left = sum(wanted), allowed - own
    if left >= total:
        return ClientLimits(wanted[0], wanted[1], wanted[2])
    problem = f"this process may open only {allowed} files"
    advice = f"raise the limit to {own + total} (`ulimit -n`, or LimitNOFILE with systemd)"
    if left < LEAST_FOR_CLIENTS:
        least = own + min(total, LEAST_FOR_CLIENTS)
        raise NodeFailed(f"{problem}, and a node needs at least {least} for its disk, its peers and some clients; {advice}", 2)
    clients, http, http_new = (count and max(1, count * (left - len(wanted)) // total) for count in wanted)
    return ClientLimits(
        clients, http, http_new, f"{problem}, so it allows {clients} clients and {http} HTTP connections; {advice}"
    )
