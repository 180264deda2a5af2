"""Forges messages of a protocol that it does not know, by changing real ones (see `message_tree.py`).

Most forgeries are nonsense, which a correct member rejects at little cost. What matters is that the few dangerous ones come up
often: a certificate that only looks like a quorum, and a proposal whose claims do not fit its proof. The changes are small, as in
ByzzFuzz (Winter et al., OOPSLA 2023): a number moves by one, or a field gets the value that it had in an earlier message.
"""

from collections import deque
from collections.abc import Callable, Container, Iterator
from itertools import compress
from typing import Any, Final

from consensus import wire
from sim.faults.byzantine.base import ByzantineContext
from sim.faults.byzantine.message_tree import (
    Fields,
    Packed,
    Request,
    Tree,
    copied,
    is_signature,
    places,
    requests_in,
    signatures_in,
    tree_of,
)

EARLIER: Final = 6
"""How many messages of each class are kept as a source of old claims."""

type SignatureOf = Callable[[str, bytes], bytes]
"""(member, somebody else's signature) -> what to pass off as this member's signature of the same statement."""


class RecentMessages:
    """The latest different messages of each class."""

    def __init__(self) -> None:
        self._kept: dict[type, deque[Any]] = {}
        self._proposals: type | None = None

    def __iter__(self) -> Iterator[Any]:
        return (message for kept in self._kept.values() for message in kept)

    def is_proposal(self, message: Any) -> bool:
        """Proposals are recognized by their class. It is that of the first message with both a request and a signature."""
        return type(message) is self._proposals

    def add(self, message: Any) -> None:
        kept = self.like(message)
        if message in kept:
            return
        kept.append(message)
        if self._proposals is None and requests_in(tree := tree_of(message)) and signatures_in(tree):
            self._proposals = type(message)

    def like(self, message: Any) -> deque[Any]:
        if type(message) not in self._kept:
            self._kept[type(message)] = deque(maxlen=EARLIER)
        return self._kept[type(message)]


class Forger:
    """Each method returns a changed copy of the tree that it is given."""

    def __init__(self, own: ByzantineContext, recent: RecentMessages) -> None:
        self._own, self._rng, self._recent = own, own.rng, recent
        self._members = own.committee.members

    def signed_again(self, tree: Tree, is_own: Callable[[bytes], bool]) -> Tree:
        """Replace the liar's signatures by new ones, except among the signers of a certificate."""
        tree = copied(tree)
        if self._own.blank_signature is not None:
            for parent, place in single_signatures(tree):
                if is_own(parent[place]):
                    parent[place] = self._own.blank_signature()
        return tree

    def renamed(self, tree: Tree, old: str, new: str, signature_of: SignatureOf) -> Tree:
        """Let a message that names one member as its signer name another."""
        tree = copied(tree)
        for parent, place in single_signatures(tree):
            parent[place] = signature_of(new, parent[place])
        for parent in _outside_certificates(tree):
            if sum(type(value) is str and value in self._members for value in parent) == 1 and old in parent:
                parent[parent.index(old)] = new
        return tree

    # ----------------------------------------------------------------------------------------------------- certificates

    def padded(self, tree: Tree, signature_of: SignatureOf | None, strangers: bool = False) -> Tree:
        """Fill every list of signers up to a quorum. Without `signature_of`, its first signer is repeated. Otherwise the missing
        members are added, or with `strangers` names that are no members."""
        tree = copied(tree)
        for parent, place in places(tree, is_list_of_signers):
            columns = self._columns(parent, place)
            while len(parent[place]) < self._own.committee.quorum:
                row = [copied(column[0]) for column in columns]
                if signature_of is not None:
                    row = self._with_missing_signer(row, columns, signature_of, strangers)
                for column, value in zip(columns, row, strict=True):
                    column.append(value)
        return tree

    def without_signers(self, tree: Tree, unwanted: Container[bytes]) -> Tree:
        """Leave those out of every list of signers who have made one of these signatures."""
        tree = copied(tree)
        for parent, place in reversed(places(tree, is_list_of_signers)):  # inner lists first, so that no place moves
            kept = [not any(one in unwanted for one in signatures_in([row])) for row in parent[place]]
            if not all(kept):
                for column in self._columns(parent, place):
                    column[:] = compress(column, kept)
        return tree

    def _columns(self, parent: Tree, place: int) -> list[Tree]:
        """Returns a list of signatures, and the lists beside it that have one value for each signer."""
        count = len(parent[place])

        def is_column(at: int) -> bool:
            return 0 <= at < len(parent) and type(parent[at]) is list and len(parent[at]) == count and not requests_in(parent[at])

        first = last = place
        while is_column(first - 1):
            first -= 1
        while is_column(last + 1) and type(parent[last + 1][0]) is str:
            last += 1
        return parent[first : last + 1]

    def _with_missing_signer(self, row: Tree, columns: list[Tree], signature_of: SignatureOf, strangers: bool) -> Tree:
        named = [parent[place] for parent, place in places(row, lambda value: value in self._members)]
        if named:
            present = [value for column in columns for parent in _outside_certificates(column) for value in parent]
            missing = [member for member in self._members if member not in present]
            signature = signatures_in(row)[0]
            missing.sort(key=lambda member: signature_of(member, signature) == signature)  # real signatures first
            name = f"stranger{len(columns[0])}" if strangers or not missing else missing[0]
            return self.renamed(row, named[0], name, signature_of)
        if type(row[0]) is int:  # signers are given by their numbers
            number = next(number for number in range(len(self._members)) if number not in columns[0])
            return self.renamed([number, *row[1:]], "", self._members[number], signature_of)
        return row

    # ----------------------------------------------------------------------------------------------------------- claims

    def changed(self, tree: Tree, earlier: Tree) -> Tree:
        """Change a claim. `earlier` is another message of the same class."""
        tree, rng = copied(tree), self._rng
        how = rng.choices(("old values", "number", "signers", "word"), (4, 3, 3, 2))[0]
        if how == "old values":
            self._take_old_values(tree, copied(earlier))
        elif how == "number":
            self._change_a_number(tree)
        elif how == "word":
            self._change_a_word(tree)
        else:
            self._change_signers(tree)
        return tree

    def _take_old_values(self, tree: Tree, earlier: Tree) -> None:
        """Fields that belong together, such as a parent and its certificate, mostly stand side by side, and after the round."""
        rng = self._rng
        if rng.random() < 0.4:
            tree[:] = with_old_claims(tree, earlier, numbers=rng.choice((1, 1, 2)))
            return
        new, old = rng.choice(list(_same_records(tree, earlier)))
        if new:
            first, end = sorted(rng.sample(range(len(new) + 1), 2))
            for place in range(first, end):
                if not is_signature(new[place]):
                    new[place] = old[place]

    def _change_a_number(self, tree: Tree) -> None:
        if numbers := numbers_in(tree):
            rng = self._rng
            parent, place = rng.choice(numbers + places(tree, lambda value: value is None))  # None often means "no round"
            other, at = rng.choice(numbers)
            old = parent[place] or 0
            value = rng.choice((old + 1, old - 1, old + 2, other[at], other[at] - 1, 0))
            parent[place] = min(max(value, 0), wire.MAX_INT)

    def _change_a_word(self, tree: Tree) -> None:
        """A text that names no member mostly names a phase, so this passes the votes of one phase off as those of another."""

        def is_word(value: Any) -> bool:
            return type(value) is str and value not in self._members

        if found := places(tree, is_word):
            parent, place = self._rng.choice(found)
            known = [one[at] for message in self._recent for one, at in places(tree_of(message), is_word)]
            if others := [word for word in known if word != parent[place]]:
                parent[place] = self._rng.choice(others)

    def _change_signers(self, tree: Tree) -> None:
        """Leave one signer out of a certificate, or all of them, or let one stand in for the others."""
        if found := places(tree, is_list_of_signers):
            parent, place = self._rng.choice(found)
            count = len(parent[place])
            one = self._rng.randrange(count)
            kept = self._rng.choice(([other for other in range(count) if other != one], [], [one] * count))
            for column in self._columns(parent, place):
                column[:] = [copied(column[signer]) for signer in kept]

    def with_new_request(self, tree: Tree) -> Tree:
        """Replace the first request of a client, if there is one, by another valid one."""
        tree = copied(tree)
        found = requests_in(tree)
        if found and self._own.new_request is not None:
            parent, place = found[0]
            parent[place] = Request(self._own.new_request()[1])
        return tree


def with_old_claims(tree: Tree, earlier: Tree, numbers: int) -> Tree:
    """Returns what an earlier message has said, as if it were said now. From `tree` come only its words, its own signature and
    its first `numbers` numbers, which are taken to be its height or round."""
    result = copied(earlier)
    for new, old in _same_records(tree, result):
        for place, value in enumerate(new):
            if type(value) is int and numbers:
                numbers -= 1
                old[place] = value
            elif is_signature(value) or (type(value) is str and new is tree):
                old[place] = value
    return result


def single_signatures(tree: Tree) -> list[tuple[Tree, int]]:
    """Returns the places of the signatures that are not one of several in a certificate."""
    return [(one, place) for one in _outside_certificates(tree) for place, value in enumerate(one) if is_signature(value)]


def numbers_in(tree: Tree) -> list[tuple[Tree, int]]:
    """Returns the places of the numbers that do not belong to the signers of a certificate."""
    return [(one, place) for one in _outside_certificates(tree) for place, value in enumerate(one) if type(value) is int]


def is_vote(tree: Tree) -> bool:
    """Whether a message is one member's signed statement, and carries no request."""
    return len(single_signatures(tree)) == 1 and not requests_in(tree)


def is_list_of_signers(value: Any) -> bool:
    """Whether this is a list of signatures, or of records that each have a signature."""
    if not isinstance(value, list) or type(value) in (Packed, Fields) or not value:
        return False
    rows = [one[0] if type(one) is Packed else one for one in value]
    return all(is_signature(row) or (type(row) in (list, Fields) and any(map(is_signature, row))) for row in rows)


def _outside_certificates(tree: Tree) -> Iterator[Tree]:
    yield tree
    for value in tree:
        if isinstance(value, list) and not (len(value) > 1 and is_list_of_signers(value)):
            yield from _outside_certificates(value)


def _same_records(new: Tree, old: Tree) -> Iterator[tuple[Tree, Tree]]:
    """Yields the lists that stand at the same place in two messages, and have the same length. Certificates are left whole."""
    yield new, old
    for one, other in zip(new, old, strict=True):
        is_alike = isinstance(one, list) and type(one) is type(other) and len(one) == len(other)
        if is_alike and not is_list_of_signers(one):
            yield from _same_records(one, other)
