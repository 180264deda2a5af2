"""What cuts and faults need to know about the running nodes: who leads, and whether they have recovered."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final

import trio

from node.io.client.bft_writes import BftWrites
from node.io.client.client import Client
from node.io.client.types import NodeUnavailable
from sim.scenario.scenario import ScenarioError

LEADER_WAIT_S: Final = 0.05
LEADER_LOOKS: Final = 100
RECOVERY_S: Final = 20.0
MAX_LAG: Final = 200
"""The nodes have caught up with each other if their applied indexes differ by less than this."""


class NodeView(ABC):
    """The nodes as a drill sees them from outside."""

    recovery_s = RECOVERY_S
    """Longest wait for the nodes to catch up before the next cut."""
    recovers_slowly = False
    """If true, a cut that waits for that postpones whatever was planned after it."""

    @property
    @abstractmethod
    def leader(self) -> str | None:
        """The leader as far as it is known now."""

    @property
    def client(self) -> Client:
        """A client of the nodes. Raises ScenarioError if they run another program."""
        raise ScenarioError("this fault needs nodes that run Ridethrough")

    @abstractmethod
    async def recovered(self, nodes: Sequence[str]) -> bool:
        """Return whether these nodes run and have caught up with each other."""

    async def wait_for_recovery(self, nodes: Sequence[str]) -> None:
        """Wait until these nodes run and have caught up with each other, but not for ever."""
        with trio.move_on_after(self.recovery_s):
            while not await self.recovered(nodes):
                await trio.sleep(0.1)

    async def find_leader(self) -> str | None:
        """Return the leader's name, or None if there is none within about five seconds."""
        for _ in range(LEADER_LOOKS):
            leader = await self._ask_for_leader()
            if leader is not None:
                return leader
            await trio.sleep(LEADER_WAIT_S)
        return None

    async def leader_for_record(self) -> str | None:
        """Return the leader before a cut or fault that does not aim at it or at a follower."""
        return await self.find_leader()

    async def _ask_for_leader(self) -> str | None:
        return self.leader


class ClientView(NodeView):
    """Ridethrough's nodes, as a client sees them."""

    def __init__(self, client: Client) -> None:
        self._client = client

    @property
    def leader(self) -> str | None:
        """The node to which the client sends its writes."""
        return self._client.leader

    @property
    def client(self) -> Client:
        """The client."""
        return self._client

    async def recovered(self, nodes: Sequence[str]) -> bool:
        """Compare the indexes that the nodes have applied."""
        try:
            applied = [(await self._client.status(node, timeout_s=0.5))["applied_index"] for node in nodes]
        except NodeUnavailable:
            return False
        return max(applied) - min(applied) < MAX_LAG

    async def _ask_for_leader(self) -> str | None:
        if not isinstance(self._client.writes, BftWrites):
            return self.leader
        # With BFT, each round has its own leader, which proposes one block. Take that of the round that a node is in.
        for node in self._client.connected:
            with contextlib.suppress(NodeUnavailable):
                leader: str | None = (await self._client.status(node, timeout_s=0.5))["facts"]["leader"]
                if leader is not None:
                    return leader
        return None
