"""The oracle for the blocks of a BFT chain that works on demand (D1 to D3 in `consensus.bft.policy.on_demand`)."""

from typing import Any, ClassVar, Final

from consensus.bft.messages import Proposal, Vote
from consensus.core import EntryKind
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_reader import CHECKPOINT_REQUEST, DEMAND_CONSENT, Bad, Reader, SeenBlock, reader_of, u64
from sim.virtual.oracles.oracle import Oracle

SWITCHES: Final = "votes for a switch to blocks on demand"
REQUESTED: Final = "votes for a requested checkpoint"
"""Counters in `RunResult.notes`."""


class OnDemand(Oracle):
    """An honest member votes for the switch only with the unexpired consent of every member. It votes for a requested checkpoint
    only if more members than may lie have asked for one that the chain lacks. The switch lasts until the epoch ends."""

    name = "blocks on demand"
    listens: ClassVar[tuple[type, ...]] = (Proposal, Vote)

    def __init__(self, world: BaseWorld, reader: Reader | None = None) -> None:
        super().__init__(world)
        self._reader = reader or reader_of(world)
        self._blocks: dict[bytes, SeenBlock] = {}

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        if type(message) is Proposal:
            try:
                block = self._reader.block(message.block)
            except Bad:
                return
            self._blocks[block.digest] = block

    def said(self, host: Host, dest: str, message: Any) -> None:
        self.overheard(host, dest, message)
        block = self._blocks.get(message.block) if type(message) is Vote else None
        if block is None:
            return
        parent = self._blocks.get(block.parent)
        if parent is None and block.height > 1:
            return

        if parent is not None and parent.is_on_demand:
            problem = self._why_wrong_child(block, parent)
        else:
            problem = self._why_wrong_switch(block)
        if problem:
            self.violated(f"{host.name} votes in round {block.round} for a block that {problem}", host.name, block.author)

    def _why_wrong_switch(self, block: SeenBlock) -> str:
        if not block.is_on_demand:
            return ""
        self.world.count(SWITCHES)
        consenting = [
            member
            for member, last_height, signature in block.signatures
            if last_height >= block.height and self._reader.signed(member, DEMAND_CONSENT, u64(last_height), signature)
        ]
        missing = [member for member in self._reader.members if member not in consenting]
        return f"switches to blocks on demand without the consent of {', '.join(missing)}" if missing else ""

    def _why_wrong_child(self, block: SeenBlock, parent: SeenBlock) -> str:
        if not block.is_on_demand:
            return "" if block.is_ending else "takes back the switch to blocks on demand"
        if not block.signatures:
            return ""

        self.world.count(REQUESTED)
        if block.mark != EntryKind.CHECKPOINT:
            return "has requests for a checkpoint, but no checkpoint"
        newest_index = self._newest_checkpoint(parent)
        asking = {
            member
            for member, index, signature in block.signatures
            if index >= newest_index and self._reader.signed(member, CHECKPOINT_REQUEST, u64(index), signature)
        }
        if len(asking) <= self._reader.lie:
            return f"has a checkpoint, although only {sorted(asking)} have asked for one after that at entry {newest_index}"
        return ""

    def _newest_checkpoint(self, tip: SeenBlock) -> int:
        """Returns the index of the newest checkpoint from the switch up to `tip`, as far as this oracle has seen the blocks."""
        block: SeenBlock | None = tip
        while block is not None and block.is_on_demand:
            if block.mark == EntryKind.CHECKPOINT:
                return block.index
            block = self._blocks.get(block.parent)
        return 0
