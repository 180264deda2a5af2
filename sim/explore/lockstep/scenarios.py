"""The numbered scenarios of Twins (Bano et al., "Twins: BFT Systems Made Robust", OPODIS 2021).

Some nodes run twice, with the same name and key. Each running copy is an instance. Instances are numbered: first all nodes in
their order, then the second copies of the first nodes. A round of the protocol is one proposal and the votes on it. For every
round, a scenario assigns each instance to a side of the network, chooses which instances receive votes, and names the leader,
which may have a twin.

Votes are treated separately because the protocol of this project sends them to all nodes. It commits a block once the block and
its child have certificates. Most of the deep errors in such protocols occur only if few instances know a certificate. That could
not happen if votes were delivered like all other messages (see `lockstep.partitioned`).

Scenarios that differ only by exchanging equivalent instances count as one. The smallest of them, the canonical one, represents
them. The number of canonical scenarios is computed with the theorem of Cauchy and Frobenius (Burnside's lemma): it is the
average, over all symmetries, of how many scenarios a symmetry leaves unchanged. So the total is exact, and a scenario can be
computed from its number alone.
"""

import hashlib
import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from math import factorial, prod
from typing import Final

MAX_IMAGES: Final = 1_000_000
"""Limit on the number of entries in all tables `Letter.images` together. If more would be needed, fewer of the nodes that
run only once are treated as interchangeable."""

type Permutation = tuple[int, ...]
"""The new number of each instance, if some instances are exchanged. It is a symmetry if this leads to equivalent scenarios."""
type Subgroup = tuple[int, ...]
"""Some of the symmetries, as positions in the list of all symmetries, in ascending order."""


class ScenarioError(ValueError):
    """The scenario does not exist, or the parameters allow none. The text says why."""


@dataclass(slots=True, frozen=True)
class RoundPlan:
    """One round. `sides`: the side of each instance. `hears`: whether each instance receives the votes of its side. `leader`: the
    number of a node."""

    sides: tuple[int, ...]
    hears: tuple[bool, ...]
    leader: int


@dataclass(slots=True, frozen=True)
class Letter:
    """One kind of choice within a round, such as its sides. A scenario has one value for each letter of each round. `size`: the
    number of possible values. `images[symmetry][value]`: the value after the symmetry has been applied."""

    size: int
    images: tuple[tuple[int, ...], ...]


class Space:
    """All canonical scenarios with these numbers of nodes and rounds. `twins`: how many nodes run twice; these are the first
    ones. `sides`: the largest number of sides in a round. `deaf`: each round chooses who receives votes; otherwise all instances
    do. `led`: each round chooses its leader. Otherwise the protocol does, `RoundPlan.leader` is always 0, and no instances are
    interchangeable. Raises ScenarioError."""

    def __init__(self, nodes: int, twins: int, rounds: int, sides: int = 2, deaf: bool = True, led: bool = True) -> None:
        if nodes < 1 or not 0 <= twins <= nodes or rounds < 1 or sides < 1:
            raise ScenarioError(
                f"{nodes} nodes of which {twins} have a twin, {rounds} rounds, {sides} sides: at least one node, round and side "
                f"are needed, and at most as many twins as nodes"
            )
        self.nodes, self.twins, self.rounds, self.deaf = nodes, twins, rounds, deaf
        self.instances = nodes + twins
        self._leaders = nodes if led else 1
        partitions = count_partitions(self.instances, sides)
        choices = partitions + ((1 << self.instances) if deaf else 1) + nodes
        twin_symmetries = factorial(twins) << twins
        if choices * twin_symmetries > MAX_IMAGES:
            raise ScenarioError(
                f"{self.instances} instances have {choices:,} choices per round, and {twin_symmetries:,} symmetries among twins "
                f"alone; use fewer nodes, twins or sides"
            )
        self._partitions = _partitions(self.instances, sides)
        self.alike = max(
            (k for k in range(1, nodes - twins + 1) if twin_symmetries * factorial(k) * choices <= MAX_IMAGES), default=0
        )
        """How many of the nodes that run only once are treated as interchangeable."""
        self._symmetries = _symmetries(nodes, twins, self.alike)
        if not led:
            self.alike, self._symmetries = 0, self._symmetries[:1]
        self._letters = self._alphabet()
        self._word = self._letters * rounds
        """The kinds of choices in a scenario, in their order."""
        self._everything: Subgroup = tuple(range(len(self._symmetries)))
        self._branches: dict[tuple[Subgroup, int], list[tuple[int, Subgroup]]] = {}
        self._counts: dict[tuple[Subgroup, int], int] = {}
        """Caches for the results of `_branch` and `_count`."""

    # ---------------------------------------------------------------------------------------------------- symmetries

    def _alphabet(self) -> tuple[Letter, ...]:
        number = {sides: place for place, sides in enumerate(self._partitions)}
        subsets = range(1 << self.instances)
        sides, hears, leaders = [], [], []
        for moved in self._symmetries:
            back = _inverse(moved)
            sides.append(tuple(number[_normal([row[place] for place in back])] for row in self._partitions))
            if self.deaf:
                hears.append(tuple(_moved_bits(subset, moved) for subset in subsets))
            # Both copies of a node have the same name.
            leaders.append(tuple(self.node_of(moved[node]) for node in range(self._leaders)))
        letters = [Letter(len(self._partitions), tuple(sides))]
        if self.deaf:
            letters.append(Letter(len(subsets), tuple(hears)))
        return (*letters, Letter(self._leaders, tuple(leaders)))

    def node_of(self, instance: int) -> int:
        """Returns the number of the node that an instance belongs to."""
        return instance if instance < self.nodes else instance - self.nodes

    def _count(self, group: Subgroup, place: int) -> int:
        """Returns in how many canonical ways a scenario can continue from the letter at `place`. `group`: the symmetries that
        leave its beginning unchanged."""
        rest = self._word[place:]
        if len(group) == 1:
            return prod(letter.size for letter in rest)
        known = self._counts.get((group, place))
        if known is None:
            fixed = self._fixed
            kinds = len(self._letters)
            total = sum(prod(fixed[(place + step) % kinds][one] for step in range(len(rest))) for one in group)
            known = self._counts[group, place] = total // len(group)
        return known

    @cached_property
    def _fixed(self) -> list[list[int]]:
        """For each kind of letter and each symmetry, the number of values that the symmetry leaves unchanged."""
        return [
            [sum(value == image for value, image in enumerate(images)) for images in letter.images] for letter in self._letters
        ]

    def _branch(self, group: Subgroup, place: int) -> list[tuple[int, Subgroup]]:
        """Returns the canonical values of the letter at `place` in ascending order, each with the symmetries that leave it
        unchanged."""
        kind = place % len(self._letters)
        known = self._branches.get((group, kind))
        if known is None:
            images = self._letters[kind].images
            known = []
            for value in range(self._letters[kind].size):
                if all(images[one][value] >= value for one in group):
                    known.append((value, tuple(one for one in group if images[one][value] == value)))
            self._branches[group, kind] = known
        return known

    # ------------------------------------------------------------------------------------------------------- numbers

    @cached_property
    def total(self) -> int:
        """The number of canonical scenarios."""
        return self._count(self._everything, 0)

    @property
    def plain_total(self) -> int:
        """The number of scenarios if no instances were treated as interchangeable."""
        return prod(letter.size for letter in self._word)

    def scenario(self, number: int) -> tuple[RoundPlan, ...]:
        """Returns the canonical scenario with this number, starting with 0. Raises ScenarioError."""
        if not 0 <= number < self.total:
            raise ScenarioError(
                f"there is no scenario {number}; with these options, they are numbered from 0 to {self.total - 1:,}"
            )
        group, word = self._everything, []
        for place, letter in enumerate(self._word):
            if len(group) == 1:
                each = self._count(group, place + 1)
                value, number = divmod(number, each)
                assert value < letter.size
                word.append(value)
                continue
            for value, left in self._branch(group, place):
                size = self._count(left, place + 1)
                if number < size:
                    word.append(value)
                    group = left
                    break
                number -= size
        return self._read(word)

    def number(self, plans: Sequence[RoundPlan]) -> int:
        """Returns the number of the canonical scenario that is equivalent to this one."""
        word, group, number = self._write(plans), self._everything, 0
        for place in range(len(word)):
            images = self._letters[place % len(self._letters)].images
            best = min(group, key=lambda one: (images[one][word[place]], one))
            word = [self._letters[later % len(self._letters)].images[best][value] for later, value in enumerate(word)]
            for value, left in self._branch(group, place):
                if value == word[place]:
                    group = left
                    break
                number += self._count(left, place + 1)
        return number

    def _read(self, word: list[int]) -> tuple[RoundPlan, ...]:
        kinds = len(self._letters)
        plans = []
        for place in range(0, len(word), kinds):
            sides, leader = self._partitions[word[place]], word[place + kinds - 1]
            subset = word[place + 1] if self.deaf else (1 << self.instances) - 1
            hears = tuple(bool(subset >> instance & 1) for instance in range(self.instances))
            plans.append(RoundPlan(sides, hears, leader))
        return tuple(plans)

    def _write(self, plans: Sequence[RoundPlan]) -> list[int]:
        if len(plans) != self.rounds:
            raise ScenarioError(f"{len(plans)} rounds; scenarios of this shape have {self.rounds}")
        word: list[int] = []
        for plan in plans:
            word.append(self._partitions.index(_normal(plan.sides)))
            if self.deaf:
                word.append(sum(1 << instance for instance, hears in enumerate(plan.hears) if hears))
            word.append(plan.leader)
        return word


def count_partitions(instances: int, sides: int) -> int:
    """Returns the number of rows of `_partitions`: the sum of the Stirling numbers of the second kind for up to `sides` sides."""
    ways = [1] + [0] * sides
    for _ in range(instances):
        ways = [0] + [ways[k - 1] + k * ways[k] for k in range(1, sides + 1)]
    return sum(ways)


def _partitions(instances: int, sides: int) -> list[tuple[int, ...]]:
    """Returns all ways to divide the instances into at most `sides` unnamed sides. The first has all instances on one side."""
    rows: list[tuple[int, ...]] = [()]
    for _ in range(instances):
        rows = [(*row, side) for row in rows for side in range(min(max(row, default=-1) + 2, sides))]
    return rows


def _normal(sides: Sequence[int]) -> tuple[int, ...]:
    """Returns the same partition with its sides numbered in the order in which they occur."""
    names: dict[int, int] = {}
    return tuple(names.setdefault(side, len(names)) for side in sides)


def _inverse(moved: Permutation) -> Permutation:
    back = [0] * len(moved)
    for place, goal in enumerate(moved):
        back[goal] = place
    return tuple(back)


def _moved_bits(subset: int, moved: Permutation) -> int:
    return sum(1 << goal for place, goal in enumerate(moved) if subset >> place & 1)


def _symmetries(nodes: int, twins: int, alike: int) -> list[Permutation]:
    """Returns all permutations of the instances that lead to equivalent scenarios, the identity first. They reorder
    the nodes that run twice, swap the two copies of a node, and reorder the first `alike` of the other nodes."""
    found = []
    for pairs in itertools.permutations(range(twins)):
        for swaps in itertools.product((False, True), repeat=twins):
            for order in itertools.permutations(range(twins, twins + alike)):
                moved = list(range(nodes + twins))
                for pair, goal in enumerate(pairs):
                    copies = (goal, nodes + goal)
                    moved[pair], moved[nodes + pair] = copies[::-1] if swaps[pair] else copies
                moved[twins : twins + alike] = order
                found.append(tuple(moved))
    return found


class Order:
    """The numbers below `total` in a random order that depends on `seed`. `order[i]` is computed directly, and no number repeats.
    (A Feistel network with four rounds over the next power of four, applied again until the result is below `total`.)"""

    def __init__(self, total: int, seed: int) -> None:
        if total < 1:
            raise ScenarioError("there is nothing to put in order")
        self.total = total
        self._half = max(1, ((total - 1).bit_length() + 1) // 2)
        self._hashes = (self._half + 255) // 256  # how many hashes of 32 bytes are as long as half a number
        self._keys = [f"{seed}/{turn}/".encode() for turn in range(4)]

    def __len__(self) -> int:
        return self.total

    def __getitem__(self, place: int) -> int:
        if not 0 <= place < self.total:
            raise IndexError(f"place {place} of {self.total}")
        mask, value = (1 << self._half) - 1, place
        while True:
            left, right = value >> self._half, value & mask
            for key in self._keys:
                data = key + right.to_bytes(32 * self._hashes, "big")
                hashes = [hashlib.blake2b(data + bytes(number), digest_size=32).digest() for number in range(self._hashes)]
                left, right = right, left ^ (int.from_bytes(b"".join(hashes), "big") & mask)
            value = left << self._half | right
            if value < self.total:
                return value
