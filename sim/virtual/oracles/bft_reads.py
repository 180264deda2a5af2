"""The oracle for the quorums of BFT read barriers (`consensus.bft.storage.reads`)."""

from dataclasses import dataclass
from typing import Any, ClassVar

from consensus.bft.core import BftCore
from consensus.bft.messages import ReadReply, ReadRequest
from node.protocol import Answer
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_reader import Reader, reader_of
from sim.virtual.oracles.byzantine import earliest_barrier
from sim.virtual.oracles.oracle import Oracle


@dataclass(slots=True)
class _Exchange:
    """A node's request to the committee of `epoch`, which it first sent at the virtual time `began`."""

    nonce: int
    began: int
    epoch: int
    answered: set[str]


class ReadQuorums(Oracle):
    """A node passes a read barrier only if a quorum of the members has answered a request that it sent after the barrier began.
    It counts itself only if it is a member, and has not forgotten what it signed.

    With one answer too few, a read is stale only if all others come from members that are behind or lie. So `TrueAges` would
    rarely notice."""

    name = "read quorums"
    listens: ClassVar[tuple[type, ...]] = (ReadRequest,)
    hears: ClassVar[tuple[type, ...]] = (ReadReply,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._readers: dict[int, Reader] = {}
        self._exchanges: dict[str, _Exchange] = {}
        """Node -> its latest exchange."""
        self._guesses: dict[str, list[tuple[str, int]]] = {}
        """Node -> (sender, nonce) of the other answers since that exchange began. A Byzantine member can guess the next nonce,
        and answer before the request has left the node. It is a member nevertheless."""
        self._confirmed_at: dict[str, int] = {}
        """Node -> when it began the latest exchange that a quorum has answered."""

    def said(self, host: Host, dest: str, message: Any) -> None:
        name, core = host.name, self.world.core(host.name)
        if not isinstance(core, BftCore) or (name in self._exchanges and self._exchanges[name].nonce == message.nonce):
            return
        answered = {sender for sender, nonce in self._guesses.pop(name, []) if nonce == message.nonce}
        if not core.state.forgot:
            answered.add(name)
        self._exchanges[name] = _Exchange(message.nonce, self.world.timeline.now, core.committee.epoch, answered)

    def heard(self, host: Host, sender: str, message: Any) -> None:
        exchange = self._exchanges.get(host.name)
        if exchange is None or exchange.nonce != message.nonce:
            self._guesses.setdefault(host.name, []).append((sender, message.nonce))
            return
        exchange.answered.add(sender)
        reader = self._reader(exchange.epoch)
        if len(exchange.answered.intersection(reader.members)) >= reader.quorum:
            self._confirmed_at[host.name] = exchange.began

    def _reader(self, epoch: int) -> Reader:
        if epoch not in self._readers:
            self._readers[epoch] = reader_of(self.world, epoch)
        return self._readers[epoch]

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is not Answer or message.age is None:
            return
        if self._confirmed_at.get(host.name, -1) < earliest_barrier(host, message.age) and not self._was_alone(host.name):
            self.violated(
                f"{host.name} claims to have begun a read barrier {message.age} us ago, but no quorum of the members has "
                "answered a request that it has sent since",
                host.name,
            )

    def _was_alone(self, name: str) -> bool:
        """Whether this node is or was the only member. It then had nobody to ask."""
        lineage = self.world.lineage
        committees = [tuple(self.world.names)] if lineage is None else [roster.names for roster in lineage.rosters]
        return (name,) in committees
