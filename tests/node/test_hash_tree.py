"""Tests that the digest of a hash tree depends only on the current parts, not on earlier ones or on earlier digests."""

from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node import hash_tree
from node.hash_tree import AT_ONCE, BUCKETS, CHEAP, FEW, MAX_BYTES, MAX_CHANGED, HashTree


class Parts:
    """Numbered parts with a hash tree over them."""

    def __init__(self) -> None:
        self.values: dict[int, int] = {}
        self.hashed = 0  # how many times a part was hashed
        self.tree = HashTree(lambda name: name * 7919)

    def hash_of(self, name: int) -> bytes | None:
        self.hashed += 1
        value = self.values.get(name)
        return None if value is None else sha256(b"%d=%d" % (name, value)).digest()

    def set(self, names: range, value: int | None) -> None:
        for name in names:
            if value is None:
                self.values.pop(name, None)
            else:
                self.values[name] = value
            self.tree.changed[name] = None
        self.tree.keep_up(self.hash_of)

    def digest(self) -> bytes:
        return self.tree.digest(self.hash_of)


_step = st.tuples(st.integers(0, 2 * FEW), st.integers(0, 2 * FEW), st.none() | st.integers(0, 2), st.booleans())


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(_step, max_size=8), st.integers(0, 2 * FEW))
def test_trees_have_equal_digests_exactly_if_their_parts_are_equal(steps: list, last: int) -> None:
    edited, built_once = Parts(), Parts()
    for start, length, value, ask in steps:
        edited.set(range(start, start + length), value)
        if ask:
            edited.digest()
    for name, value in edited.values.items():
        built_once.set(range(name, name + 1), value)
    assert edited.digest() == built_once.digest()
    edited.set(range(last, last + 1), 3)
    assert edited.digest() != built_once.digest()


def test_computing_a_digest_hashes_no_more_changed_parts_than_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hash_tree, "MAX_CHANGED", 100)
    monkeypatch.setattr(hash_tree, "AT_ONCE", 1)
    parts = Parts()
    for name in range(1000):
        parts.set(range(name, name + 1), 1)
    before = parts.hashed
    assert before == 900, "each part was hashed once"
    parts.digest()
    assert parts.hashed - before <= 100
    parts.tree.changed[5] = None
    parts.tree.keep_up(parts.hash_of, hash_tree.MAX_BYTES + 1)
    assert not parts.tree.changed


def test_no_step_of_a_frozen_digest_hashes_the_whole_of_a_large_tree(monkeypatch: pytest.MonkeyPatch) -> None:
    parts = Parts()
    parts.set(range(20_000), 1)
    parts.digest()
    parts.set(range(0, 20_000, 10), 2)  # changes all buckets
    sizes: list[int] = []
    monkeypatch.setattr(hash_tree, "sorted", lambda hashes: sizes.append(len(hashes)) or sorted(hashes), raising=False)
    parts.tree.freeze(parts.hash_of)
    longest = steps = 0
    while parts.tree.advance(100) is None:
        longest, steps = max(longest, sum(sizes)), steps + 1
        sizes.clear()
    assert 0 < longest < 2_000
    assert steps > 20


@settings(max_examples=100, deadline=None)
@given(st.lists(_step, max_size=4), st.lists(_step, max_size=4), st.integers(1, 40), st.booleans(), st.sampled_from((9, 10_000)))
def test_a_frozen_digest_ignores_later_changes_and_the_next_digest_includes_them(
    before: list, after: list, most: int, interrupted: bool, limit: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hash_tree, "MAX_CHANGED", limit)
        _check_frozen_digest(before, after, most, interrupted)


def _check_frozen_digest(before: list, after: list, most: int, interrupted: bool) -> None:
    parts = Parts()
    for start, length, value, _ in before:
        parts.set(range(start, start + length), value)
    frozen, twin = Parts(), Parts()
    frozen.values, twin.values = dict(parts.values), dict(parts.values)
    twin.tree.changed.update(dict.fromkeys(twin.values))
    parts.tree.freeze(frozen.hash_of)
    found = parts.tree.advance(most)
    for start, length, value, _ in after:
        parts.set(range(start, start + length), value)
        if interrupted:
            parts.digest()
    while found is None:
        found = parts.tree.advance(most)
    assert found == twin.digest()
    fresh = Parts()
    fresh.values = dict(parts.values)
    fresh.tree.changed.update(dict.fromkeys(fresh.values))
    assert parts.digest() == fresh.digest()


def test_a_digest_that_begins_before_the_last_one_is_finished_covers_the_changes_of_both() -> None:
    parts, built_once = Parts(), Parts()
    for names in (range(3), range(3, 6)):
        parts.set(names, 1)
        parts.tree.freeze(parts.hash_of)
    built_once.set(range(6), 1)
    assert parts.tree.advance(FEW) == built_once.digest()


def test_removing_a_part_keeps_the_others_in_its_bucket() -> None:
    parts, built_once = Parts(), Parts()
    parts.set(range(0, 2 * hash_tree.BUCKETS, hash_tree.BUCKETS), 1)
    parts.digest()
    parts.set(range(hash_tree.BUCKETS, hash_tree.BUCKETS + 1), None)
    built_once.set(range(1), 1)
    assert parts.digest() == built_once.digest()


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
