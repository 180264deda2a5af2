"""Opens the sockets on which a node accepts connections."""

from __future__ import annotations

import socket
from typing import Final

import trio

from node.io.config.config import Address
from node.io.server.recovery import NodeFailed

BACKLOG: Final = 64
"""Maximum number of new connections of peers and clients that wait in the kernel to be accepted. In a longer queue, most would
give up before they are accepted."""
HTTP_BACKLOG: Final = 512
"""The same limit for the HTTP port. A client that finds this queue full retries only after a second. So there must be room for
all clients that connect while the HTTP thread waits for the CPU."""


async def bind(address: Address, key: str, backlog: int = BACKLOG) -> list[trio.SocketListener]:
    """Listen on an address. `key`: the name of the setting that contains it, for the error message. Raises NodeFailed."""
    try:
        return await trio.open_tcp_listeners(address.port, host=address.host, backlog=backlog)
    except socket.gaierror as error:
        raise NodeFailed(
            f"cannot listen on {address} ({key}): the name cannot be looked up ({error.strerror}). "
            "Use an IP address, so that the node also starts while the name servers are down",
            code=2,
        ) from None
    except OSError as error:
        raise NodeFailed(
            f"cannot listen on {address} ({key}): {(error.strerror or str(error)).lower()}. "
            "Is another node running with this configuration? Choose another port if not",
            code=2,
        ) from None
