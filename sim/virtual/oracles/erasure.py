"""The oracle of erasures (`node.replica.erasure`)."""

from typing import Any

from consensus.bft.block import decode_block
from consensus.bft.storage import records as bft
from consensus.core import Record, entry_position
from consensus.raft import records as raft
from node.storage.journal import read_segments
from node.storage.snapshot import snapshot_indexes
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle


class Erased(Oracle):
    """When a node says that it has erased the users who were forgotten up to an entry, its disk has no older snapshot, and no
    segment with that entry or an earlier one."""

    name = "erased"

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name != "erased" or host.lied:
            return
        erased: int = fields["index"]
        disk = host.disk.without_faults()
        claim = f"{host.name} says that it has erased what was forgotten up to entry {erased}"

        for index in snapshot_indexes(disk.names()):
            if index < erased:
                self.violated(f"{claim}, but still has the snapshot of entry {index}", host.name)

        for segment in read_segments(disk):
            for batch in segment.batches:
                for record in batch.records:
                    index = self._entry_in(record)
                    if 0 < index <= erased:
                        self.violated(f"{claim}, but {segment.name} still has entry {index}", host.name)

    def _entry_in(self, record: Record) -> int:
        """Return the index of the first entry in a record, or 0 if it has none or is that of a plugin."""
        kind, data = record
        protocol = self.world.plan.protocol
        if protocol == "raft" and kind == raft.ENTRY:
            return entry_position(data)[0]
        if protocol == "bft" and kind == bft.BLOCK:
            block = decode_block(data)
            if block.payload:
                return block.index - len(block.payload) + (0 if block.mark else 1)
        return 0
