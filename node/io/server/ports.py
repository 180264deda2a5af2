"""A node's listening ports: opens them, and decides how many connections of clients they allow.

The file descriptors of the process are divided, so that clients cannot use up those that its disk and its peers need."""

import errno
import resource
import socket
from dataclasses import dataclass
from typing import Final

import trio

from node.io.config.config import Address, NodeConfig
from node.io.http.limits import Limits
from node.io.server.http_thread import MAX_CALLERS
from node.io.server.incoming import MAX_CLOSING, MAX_GREETING, NODE_CONNECTIONS
from node.io.server.recovery import NodeFailed

BACKLOG: Final = 64
"""Maximum number of new connections of peers and clients that wait in the kernel to be accepted. In a longer queue, most would
give up before they are accepted."""
HTTP_BACKLOG: Final = 512
"""The same limit for the HTTP port. A client that finds this queue full retries only after a second. So there must be room for
all clients that connect while the HTTP thread waits for the CPU."""

FILES: Final = 64
"""For journal, snapshots, log, certificates, listening sockets and the loops of the threads."""
PER_MEMBER: Final = 6 + NODE_CONNECTIONS + MAX_CALLERS
"""Two connections in each direction, a lookup of its name, and the connections for writes that arrive over HTTP at it or here."""
LATER_MEMBERS: Final = 2
"""Descriptors are set aside for this many members that the configuration does not name yet."""
LEAST_FOR_CLIENTS: Final = 64
"""A node does not start if fewer descriptors are left for clients."""

_ADVICE: Final[dict[int | None, str]] = {
    errno.EACCES: "A port below 1024 needs CAP_NET_BIND_SERVICE. With systemd, add it to both AmbientCapabilities and"
    " CapabilityBoundingSet",
    errno.EADDRNOTAVAIL: "Name an address of this machine, or * for all of them",
}


async def bind(address: Address, key: str, backlog: int = BACKLOG) -> list[trio.SocketListener]:
    """Listen on an address. `key`: the name of the setting that contains it, for the error message. Raises NodeFailed."""
    try:
        return await trio.open_tcp_listeners(address.port, host=address.host_to_bind, backlog=backlog)
    except socket.gaierror as error:
        raise NodeFailed(
            f"cannot listen on {address} ({key}): the name cannot be looked up ({error.strerror}). "
            "Use an IP address, so that the node also starts while the name servers are down",
            code=2,
        ) from None
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        advice = _ADVICE.get(error.errno, "Is another node running with this configuration? Choose another port if not")
        raise NodeFailed(f"cannot listen on {address} ({key}): {reason}. {advice}", code=2) from error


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
