"""Follows changes of the cluster's members while a node runs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import structlog
import trio

from node.io.config.config import RAFT, NodeConfig
from node.io.security.credentials import Credentials
from node.io.server.peers import Peers
from node.replica.replica import Replica

WATCH_S: Final = 0.5
"""Interval between checks."""

log = structlog.get_logger()


async def watch_members(config: NodeConfig, replica: Replica, peers: Peers, tls: Credentials, leave: Callable[[], None]) -> None:
    """Keep connections to the members that this node's log names. When a change of the members has removed this node, call
    `leave` and return. Returns at once if the protocol is not Raft."""
    known: tuple[str, ...] = ()
    # A new member may ask for votes before this node's log names it. The first answer is lost, because it only opens the
    # connection. So this must stay open until the member asks again: at most for twice the election timeout. It also stays open
    # for a removed member, which thus learns of its removal.
    unused_s = 2 * config.timing.election_ms / 1000 + WATCH_S
    core: Any = replica.core
    while config.protocol == RAFT:
        view = replica.view
        if view.members != known:
            known = view.members
            # A new node's log may still name members that were replaced since. Its configuration names the present ones.
            tls.set_members({*known, *(member.id for member in config.members)})
            peers.connect([name for name in known if name != config.node])
        elif known:
            # The leader may be a new member, of which this node's log does not know yet.
            peers.keep({*known, view.leader or ""}, unused_s)
        if core.is_removed:
            log.warning("removed", node=config.node, members=list(known), data=str(config.data))
            leave()
            return
        await trio.sleep(WATCH_S)
