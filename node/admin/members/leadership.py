"""Moves the leadership of a cluster. The steps are the same for local, deployed and virtual clusters."""

from typing import Final

import trio

from node.admin.errors import FAILED, ClusterError
from node.admin.members.member_changes import Connection
from node.admin.results import LeaderMoved
from node.io.client.client import Client
from node.io.client.types import BadCommand, ClientError
from node.io.config.abilities import abilities_of
from node.io.config.plugins import is_plugin

WAIT_SECONDS: Final = 15.0
"""The default time limit. After failed attempts, a leader waits for up to 10 s before it makes the next."""
_POLL_SECONDS: Final = 0.05


async def move(connection: Connection, protocol: str, node: str, wait: float) -> LeaderMoved:
    """Make `node` the leader, and return when it is. Raises ClusterError."""
    if not (abilities_of(protocol).moves_leadership or is_plugin(protocol)):  # a plugin's node says whether it can
        raise ClusterError(f"only the leader of a Raft cluster, or of your own protocol, can be chosen; this one runs {protocol}")
    obstacle = "no leader has answered"
    async with connection as client:
        with trio.move_on_after(wait):
            while True:
                try:
                    if (term := await _ask(client, node)) is not None:
                        return LeaderMoved(leader=node, term=term)
                    obstacle = "the leader has tried to hand over; see whether the node reaches a majority"
                except BadCommand as error:
                    raise ClusterError(f"the leadership stays where it is: {error}") from None
                except ClientError as error:
                    obstacle = str(error)
                await trio.sleep(_POLL_SECONDS)
    raise ClusterError(f"{node} does not lead after {wait:g} s: {obstacle}", FAILED)


async def _ask(client: Client, node: str) -> int | None:
    """Ask the leader once. Returns the term if `node` leads already. Raises ClientError."""
    await client.wait_connected(1, leader=True)
    status = await client.status(client.leader or "")
    await client.move_leadership(node)  # a node that leads already must still learn that it was chosen
    has_arrived = status["node"] == node and status["role"] == "leader"
    return status["term"] if has_arrived else None
