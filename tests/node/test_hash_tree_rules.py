"""Tests of the format of a hash tree's digest, and of how much work the tree does in one call."""

from __future__ import annotations

from hashlib import sha256

import pytest

from node.hash_tree import AT_ONCE, BUCKETS, CHEAP, FEW, MAX_BYTES, MAX_CHANGED, HashTree


def old(name: int) -> bytes:
    return b"o%031d" % name


def new(name: int) -> bytes:
    return b"n%031d" % name


def tree_of(names: range) -> HashTree:
    """Returns a tree in which these parts have changed. The name of a part selects its bucket."""
    tree = HashTree(int)
    tree.changed.update(dict.fromkeys(names))
    return tree


@pytest.mark.parametrize("step", [1, BUCKETS], ids=["a bucket each", "one bucket"])
@pytest.mark.parametrize("count", [1, FEW, FEW + 1])
def test_parts_are_hashed_as_one_list_exactly_if_they_are_few(count: int, step: int) -> None:
    # Replicas compare digests, so two versions of the program must draw this line at the same place.
    names = range(0, count * step, step)
    as_list = sha256(b"few" + b"".join(map(old, names))).digest()
    assert (tree_of(names).digest(old) == as_list) == (count <= FEW)


def test_changed_parts_are_hashed_as_soon_as_they_exceed_the_maximum_size() -> None:
    tree = tree_of(range(2))
    tree.keep_up(old, MAX_BYTES)
    assert len(tree.changed) == 2
    tree.keep_up(old, 1)
    assert not tree.changed


def test_keeping_up_with_many_changes_during_an_unfinished_digest_keeps_old_and_new_content_apart() -> None:
    frozen = range(AT_ONCE + 1)
    tree = tree_of(frozen)
    tree.freeze(old)
    tree.changed.update(dict.fromkeys(range(MAX_CHANGED + 1)))
    tree.keep_up(new)
    assert tree.advance(MAX_CHANGED) == tree_of(frozen).digest(old)
    assert tree.digest(new) == tree_of(range(MAX_CHANGED + 1)).digest(new)


def test_a_digest_includes_the_parts_of_an_unfinished_one() -> None:
    tree = tree_of(range(3))
    tree.freeze(old)
    assert tree.digest(old) == tree_of(range(3)).digest(old)


def test_the_digest_of_few_parts_is_known_as_soon_as_the_last_one_is_hashed() -> None:
    tree = tree_of(range(FEW))
    tree.freeze(old)
    assert tree.advance(FEW - 1) is None
    assert tree.advance(1) == tree_of(range(FEW)).digest(old)


def test_the_buckets_of_many_parts_are_hashed_in_portions_too() -> None:
    names = range(16 * CHEAP)
    tree = tree_of(names)
    tree.freeze(old)
    assert tree.advance(len(names) - 1) is None
    assert [tree.advance(1) for _ in range(8)] == [None] * 8
    assert tree.advance(len(names)) == tree_of(names).digest(old)
