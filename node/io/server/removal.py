"""Finds out whether a Raft node is outside its cluster: not a member yet, or removed while it was down or cut off.

A leader sends a removed member its log only for a moment. A node that has missed this would take the silence for an outage, and
report itself ready for ever. So a node that hears no leader asks the other members. It does not shut down on their word: it only
reports that it is not ready, until it hears a leader again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog
import trio

from consensus import wire
from consensus.raft import RaftCore
from consensus.raft.membership import read_texts
from node.io.config.config import Member, NodeConfig
from node.io.net.frames import FrameError, FrameStream, HandshakeError
from node.io.security.credentials import revoked_text
from node.protocol import Goodbye, Hello, Status, StatusRequest

FIELD: Final = "not_a_member"
"""The field of the status that says why this node is outside its cluster. None if it is not."""
FIRST_S: Final = 0.3
"""Time from the start to the first question. Usually, a leader is known by then."""
WATCH_S: Final = 0.5
ASK_EVERY_S: Final = 2.0
"""Time between two questions to the same member. Also the time limit of a question."""
SILENT_US: Final = 1_000_000
"""A node asks if it has heard no leader for this long, or none since its start."""

log = structlog.get_logger()


class RemovalWatch:
    """Keeps `FIELD` of a node's status up to date."""

    def __init__(
        self, config: NodeConfig, core: RaftCore, status: dict[str, Any], find: Callable[[str], Member | None],
        dial: Callable[[Member], Awaitable[FrameStream]], now_us: Callable[[], int],
    ) -> None:  # fmt: skip
        """`find` returns the address of a member, and `dial` connects to it. `now_us`: the replica's clock."""
        self._config = config
        self._core = core
        self._status = status
        self._find = find
        self._dial = dial
        self._now_us = now_us
        self._told = ""
        """What another member has said about the removal of this node, since a leader was last heard."""
        self._update()

    async def run(self) -> None:
        """Watch until cancelled."""
        ask_at = 0.0
        await trio.sleep(FIRST_S)
        async with trio.open_nursery() as nursery:
            while True:
                if self._has_leader():
                    self._told = ""
                elif not self._told and self._is_in_own_log() and trio.current_time() >= ask_at:
                    ask_at = trio.current_time() + ASK_EVERY_S
                    names = [*self._core.state.log.membership.names, *(member.id for member in self._config.members)]
                    for name in dict.fromkeys(names):
                        if name != self._config.node and (member := self._find(name)) is not None:
                            nursery.start_soon(self._ask, member)
                self._update()
                await trio.sleep(WATCH_S)

    def _has_leader(self) -> bool:
        view = self._core.observe()
        return view.role == "leader" or any(self._now_us() - at < SILENT_US for at in view.heard.values())

    def _is_in_own_log(self) -> bool:
        return self._config.node in self._core.state.log.membership.names

    def _update(self) -> None:
        unnamed = "" if self._is_in_own_log() else "this node is not a member: it has not joined yet, or it was removed"
        self._status[FIELD] = self._told or unnamed or None

    async def _ask(self, member: Member) -> None:
        reason = ""
        with trio.move_on_after(ASK_EVERY_S), contextlib.suppress(HandshakeError, FrameError, trio.BrokenResourceError):
            async with contextlib.aclosing(await self._dial(member)) as frames:
                # The oldest version, because the member may run an earlier release.
                await frames.send(
                    [wire.encode(Hello(wire.OLDEST, self._config.cluster, "client")), wire.encode(StatusRequest(1))]
                )
                while messages := await frames.receive():
                    if answers := [message for message in messages if type(message) in (Status, Goodbye)]:
                        reason = self._sign_of_removal(member.id, answers[0])
                        break
        if reason and not self._told and not self._has_leader():
            self._told = reason
            log.error("not_a_member", reason=reason)
            self._update()

    def _sign_of_removal(self, peer: str, answer: Status | Goodbye) -> str:
        """Return a sentence for the operator if the answer of a peer shows that this node was removed, else an empty string."""
        node = self._config.node
        if isinstance(answer, Goodbye):
            if answer.reason != revoked_text(f"node/{node}"):
                return ""
            return (
                f"{peer} refuses the revoked certificate of this node. If {node} was removed, stop it; else renew the certificate"
            )
        status = answer.status
        try:
            names = read_texts(status["members"]).names
            # A peer that lags behind may not know yet that this node has joined.
            knows = status["members_settled"] and status["commit_index"] >= self._core.state.log.membership_index
        except (KeyError, TypeError, ValueError, AttributeError):
            return ""  # the status of an earlier release
        if not knows or node in names:
            return ""
        return f"this node was removed from the cluster: {peer} has the members {', '.join(names)}. Stop it"
