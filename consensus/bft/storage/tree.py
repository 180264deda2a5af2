"""The verified blocks of a node, as a tree, with their batches (payloads of log entries). The root is the oldest block that is
kept.

T1  For each block in the tree except the root, the tree also contains the parent and all batches of that block.
T2  The committed blocks form one path from the root. New ones are only added at its end. Blocks on other branches are deleted.
"""

from collections.abc import Iterator, Sequence

from consensus.bft.block import Block
from consensus.bft.timing import SafetyViolation

type Batched = tuple[str, int, bytes]
"""A batch: (author, kind, payload)."""


class TreeBlock:
    """A block in the tree. `certified`: this node knows that a quorum has voted for the block.

    `ticket` is the number of a write to the journal. The block's entries may be handed out to be applied once this write and all
    earlier ones are durable. At first, it is the write that contains the block, or 0 if the block was read from the journal. The
    block's batches are in the same write or in earlier ones. Some blocks have a mark, a log entry at which all replicas compare
    their states. When such a block is committed, `ticket` becomes the number of the write that contains its child, because the
    block's certificate is in the child.
    """

    __slots__ = ("batches", "block", "certified", "parent", "ticket")

    def __init__(self, block: Block, parent: TreeBlock | None, batches: Sequence[Batched], ticket: int) -> None:
        self.block = block
        self.parent = parent
        self.batches = batches
        self.ticket = ticket
        self.certified = False


class Tree:
    """See the module docstring. `committed` is the last committed block."""

    def __init__(self, root: Block) -> None:
        self.restart(root)

    def restart(self, root: Block) -> TreeBlock:
        """Delete everything and start again from `root`, which counts as committed. Return its `TreeBlock`."""
        self.root = self.committed = TreeBlock(root, None, (), 0)
        self.root.certified = True
        self._placed: dict[bytes, TreeBlock] = {root.digest: self.root}
        self.open: dict[bytes, TreeBlock] = {}
        """The uncommitted blocks, parents first."""
        self.last_index = root.index
        """The highest log index in any block that is committed or may still be committed."""
        return self.root

    def __len__(self) -> int:
        return len(self._placed)

    def get(self, digest: bytes) -> TreeBlock | None:
        """Return the block with that digest, or None."""
        return self._placed.get(digest)

    def add(self, block: Block, parent: TreeBlock, batches: Sequence[Batched], ticket: int) -> TreeBlock:
        """Add a verified block, and return its `TreeBlock`."""
        placed = TreeBlock(block, parent, batches, ticket)
        self._placed[block.digest] = self.open[block.digest] = placed
        if block.index > self.last_index:
            self.last_index = block.index
        return placed

    def above(self, digest: bytes) -> Iterator[TreeBlock]:
        """Yield the descendants of a block, parents first."""
        inside = {digest}
        for placed in self._placed.values():
            if placed.parent is not None and placed.parent.block.digest in inside:
                inside.add(placed.block.digest)
                yield placed

    def path_above(self, low: TreeBlock) -> list[TreeBlock]:
        """Return the committed blocks above `low`, newest first. `low` must be committed."""
        found = []
        placed: TreeBlock | None = self.committed
        while placed is not None and placed is not low:
            found.append(placed)
            placed = placed.parent
        return found

    def uncommitted(self, tip: TreeBlock) -> list[TreeBlock]:
        """Return `tip` and its ancestors above the last committed block, newest first. Raises SafetyViolation if `tip`
        does not extend that block."""
        found = []
        placed: TreeBlock | None = tip
        while placed is not None and placed is not self.committed:
            found.append(placed)
            placed = placed.parent
        if placed is None:
            raise SafetyViolation(f"the block of round {tip.block.round} does not extend the last committed block")
        return found

    def commit(self, target: TreeBlock) -> list[TreeBlock]:
        """Commit a block and its ancestors. Return the newly committed blocks, oldest first. Blocks on other branches are
        deleted."""
        path = self.uncommitted(target)[::-1]
        for placed in path:
            del self.open[placed.block.digest]
        self.committed = target
        still_open: dict[bytes, TreeBlock] = {}
        for digest, placed in self.open.items():
            parent = placed.parent
            if parent is target or (parent is not None and parent.block.digest in still_open):
                still_open[digest] = placed
            else:
                del self._placed[digest]
        self.open = still_open
        self.last_index = max([target.block.index, *(placed.block.index for placed in still_open.values())])
        return path

    def prune(self, root: TreeBlock) -> None:
        """Delete the blocks below `root`, which must be committed. Blocks on other branches were deleted by `commit`."""
        step = root.parent
        while step is not None:
            del self._placed[step.block.digest]
            step = step.parent
        root.parent = None
        self.root = root
