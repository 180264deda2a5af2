"""Forges the messages with which an unknown protocol changes its view (see `message_tree.py`).

A *report* is a message that one member signs, and that contains further signatures: a view-change message, a time-out with a
certificate, or a new-view message. A *claim* is the part of a report that says which value was prepared in which round.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Final

from sim.faults.byzantine.forger import Forger, is_list_of_signers, numbers_in, single_signatures
from sim.faults.byzantine.message_tree import Pairs, Tree, copied, lists_in, places, requests_in, signatures_in

DIGEST_SIZES: Final = (16, 20, 32, 48)
"""The lengths of common hashes in bytes. A hash of 64 bytes cannot be told from a signature."""


def report_signature(tree: Tree) -> bytes | None:
    """Returns the signature of a report's author, or None if the message is no report."""
    single = single_signatures(tree)
    if not single or len(signatures_in(tree)) == 1:
        return None
    parent, place = single[0]  # the outermost one
    return bytes(parent[place])


def report_signatures_in(tree: Tree) -> list[bytes]:
    """Returns the signatures of the reports that a message passes on, as a new-view message does."""
    for parent, place in places(tree, is_list_of_signers):
        rows = parent[place]
        if len(signatures_in(rows)) > len(rows) > 1:  # a certificate has only one signature in each row
            return [signatures_in([row])[0] for row in rows]
    return []


def without_claims(report: Tree, is_unwanted: Callable[[bytes], bool]) -> Tree:
    """Returns a copy whose lists lack the claims that have an unwanted signature."""
    report = copied(report)
    for claims in lists_in(report):
        if claims is report or type(claims) not in (list, Pairs):
            continue  # its length is fixed
        # A single signature marks a vote within a proof. Without it, the claim would still be there.
        if all(len(signatures_in([claim])) > 1 for claim in claims):
            claims[:] = [claim for claim in claims if not any(map(is_unwanted, signatures_in(claim)))]
    return report


def with_raised_claim(report: Tree, others: list[Tree], forger: Forger, rng: Random) -> Tree:
    """Returns a copy whose last claim has a later round and another value, but its old proof. `others`: recent messages."""
    report = copied(report)
    claims = [one for one in lists_in(report) if _is_claim(one)]
    if not claims:
        return report
    claim = claims[-1]
    # A report may repeat the round and the digest beside the certificate. Mostly only a list of claims has them once.
    if len(_own_numbers(report)) > 1 and (any(map(_is_digest, report)) or rng.random() < 0.5):
        claim = report
    _raise_round(report, claim, rng)
    _change_value(claim, others, forger, rng)
    return report


def replaced(tree: Tree, substitutes: dict[bytes, Tree]) -> Tree:
    """Returns a copy in which the reports with these signatures are replaced."""
    tree = copied(tree)
    found = places(tree, lambda value: type(value) is bytes and value in substitutes)
    for record, substitute in [(record, substitutes[record[place]]) for record, place in found]:
        if len(record) == len(substitute) and not is_list_of_signers(record):  # otherwise only parts of it are passed on
            record[:] = copied(substitute)
    return tree


def _is_digest(value: Any) -> bool:
    return type(value) is bytes and len(value) in DIGEST_SIZES


def _own_numbers(record: Tree) -> list[int]:
    return [value for value in record if type(value) is int]


def _is_claim(record: Tree) -> bool:
    has_value = requests_in(record) or places(record, _is_digest)
    return bool(has_value and _own_numbers(record)) and len(signatures_in(record)) > 1


def _raise_round(report: Tree, claim: Tree, rng: Random) -> None:
    """Which numbers are rounds is a guess: one of the report's first two, and a later and smaller one in the claim."""
    numbers = numbers_in(report)
    # A list of nothing but numbers holds signers or kinds of entries.
    fields = [(one, at) for one, at in places(claim, lambda value: type(value) is int) if len(_own_numbers(one)) < len(one)]
    guesses = []
    for header, position in numbers[:2]:
        if header is not numbers[0][0]:
            continue
        later = [(one, at) for one, at in fields if one is not header or at > position]
        guesses += [(one, at, header[position]) for one, at in later if one[at] < header[position]]
    if guesses:
        record, place, new_round = rng.choice(guesses)
        # The round before the new one is the highest that can be true, but not every protocol checks that.
        record[place] = rng.choice((new_round - 1, new_round - 1, new_round - 1, new_round))


def _change_value(claim: Tree, others: list[Tree], forger: Forger, rng: Random) -> None:
    """The forger cannot compute a digest. So it borrows one from another message, together with that message's requests."""
    digests, requests = places(claim, _is_digest), requests_in(claim)
    if not digests or (requests and rng.random() < 0.3):  # a digest beside a request may be that of the parent
        claim[:] = forger.with_new_request(claim)
        return
    record, place = digests[0]
    old = record[place]
    donors = [
        (one[at], other)
        for other in others
        if not requests or len(requests_in(other)) == len(requests)
        for one, at in places(other, _is_digest)[:1]
        if one[at] != old
    ]
    new, donor = rng.choice(donors or [(rng.randbytes(len(old)), [])])
    for record, place in places(claim, lambda value: value == old):
        record[place] = new
    for (record, place), (source, at) in zip(requests, requests_in(donor), strict=False):
        record[place] = source[at]
