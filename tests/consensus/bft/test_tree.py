"""Tests of the tree of verified blocks: what it keeps and what it deletes when the chain forks, is committed and is pruned."""

import pytest
from bft_chain import batch, committee_of, seal

from consensus.bft.block import genesis
from consensus.bft.chain import extend
from consensus.bft.storage.tree import Tree, TreeBlock
from consensus.bft.timing import SafetyViolation, Timing

FOUR = committee_of(4)


def branch(tree: Tree, parent: TreeBlock, *rounds: int, entries: int = 1) -> list[TreeBlock]:
    """Add a chain above `parent`, with one block for each round. Returns the new blocks."""
    made = []
    for round in rounds:
        batches = [batch(f"{round}/{number}") for number in range(entries)]
        block = extend(parent.block, seal(FOUR, parent.block, "abc").encode(), round, "a", batches, FOUR, Timing())
        parent = tree.add(block, parent, (), 0)
        made.append(parent)
    return made


def test_a_shorter_branch_does_not_lower_the_last_index() -> None:
    tree = Tree(genesis(FOUR))
    branch(tree, tree.root, 1, entries=5)
    branch(tree, tree.root, 2)
    assert tree.last_index == 5


def test_a_commit_keeps_the_descendants_of_the_block_and_deletes_all_other_branches() -> None:
    tree = Tree(genesis(FOUR))
    lost = branch(tree, tree.root, 1, 2, entries=5)
    first, *later = branch(tree, tree.root, 3, 4, 5)
    assert tree.commit(first) == [first]
    assert list(tree.open.values()) == later
    assert [tree.get(placed.block.digest) for placed in lost] == [None, None]
    assert tree.last_index == 3


def test_a_block_that_does_not_extend_the_last_committed_one_cannot_be_committed() -> None:
    tree = Tree(genesis(FOUR))
    (rival,) = branch(tree, tree.root, 2)
    (first,) = branch(tree, tree.root, 1)
    tree.commit(first)
    with pytest.raises(SafetyViolation, match="round 2 does not extend the last committed block"):
        tree.commit(rival)
    assert tree.committed is first


def test_the_path_above_a_block_has_the_later_committed_blocks_newest_first() -> None:
    tree = Tree(genesis(FOUR))
    first, second, third, _ = branch(tree, tree.root, 1, 2, 3, 4)
    tree.commit(third)
    assert tree.path_above(first) == [third, second]
    assert tree.path_above(third) == []


def test_pruning_deletes_all_blocks_below_the_new_root() -> None:
    tree = Tree(genesis(FOUR))
    first, second, third = branch(tree, tree.root, 1, 2, 3)
    tree.commit(third)
    tree.prune(second)
    assert tree.root is second
    assert tree.get(first.block.digest) is None
    assert len(tree) == 2
