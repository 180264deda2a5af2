"""Forgeries in the formats that protocols commonly use, and the limits of a liar's keys."""

from random import Random

import msgpack
import pytest

from ridethrough import ByzantineContext, ByzantineStrategy
from sim.examples.simplex import Request, Simplex, Votes
from sim.faults.byzantine.committee import committee
from sim.faults.byzantine.forger import Forger, RecentMessages, with_old_claims
from sim.faults.byzantine.keys import Notary
from sim.faults.byzantine.message_tree import messages_of, tree_of
from sim.faults.byzantine.naming import strategies_of
from sim.virtual.faults.aimed.signatures import Signatures

NAMES = ("n1", "n2", "n3", "n4")
SIGNATURE, OTHER = b"s" * 64, b"o" * 64


def forger():
    return Forger(ByzantineContext("n2", committee(NAMES), Notary(NAMES).keyring("n2"), Random(0)), RecentMessages())


@pytest.mark.parametrize(
    "certificate",
    [
        lambda names: [7, list(names), [SIGNATURE] * len(names)],
        lambda names: [7, [SIGNATURE] * len(names), list(names)],
        lambda names: [7, [NAMES.index(name) for name in names], [SIGNATURE] * len(names)],
        lambda names: [7, [[name, SIGNATURE] for name in names]],
        lambda names: [7, [msgpack.packb([name, 7, SIGNATURE]) for name in names]],
        lambda names: {"round": 7, "votes": dict.fromkeys(names, SIGNATURE)},
    ],
)
def test_a_certificate_inside_packed_bytes_is_filled_with_invented_signers(certificate):
    message = Request(0, msgpack.packb(certificate(["n2"])))

    [forged] = messages_of(Request, forger().padded(tree_of(message), lambda _, signature: signature))

    assert msgpack.unpackb(forged.payload) == certificate(["n2", "n1", "n3"])


def test_old_claims_get_the_new_round_and_signature():
    new, old = [9, 8, b"new block", SIGNATURE], [3, 2, b"old block", OTHER]

    assert with_old_claims(new, old, numbers=1) == [9, 2, b"old block", SIGNATURE]


def test_a_forgery_that_the_wire_would_not_carry_is_not_sent():
    assert messages_of(Request, [-1, b""], ["one", b""]) == []


def test_a_blank_signature_holds_for_one_statement_of_its_own_member():
    notary = Notary(NAMES)
    blank = notary.blank_signature("n2", 1)

    assert not notary.verify("n3", b"yes", blank)
    assert notary.verify("n2", b"yes", blank)
    assert not notary.verify("n2", b"no", blank)
    assert notary.verify("n2", b"yes", blank)


def test_a_liar_gets_the_signature_of_another_member_only_after_it_was_sent():
    signatures = Signatures()
    signatures.made("n2", b"yes", SIGNATURE)
    signatures.made("n3", b"yes", OTHER)
    assert signatures.in_name_of("n3", SIGNATURE) == SIGNATURE

    signatures.sent("n3", Votes("skip", 1, b"", ["n3"], [OTHER]))
    assert signatures.in_name_of("n3", SIGNATURE) == OTHER


def test_a_plugin_keeps_its_own_strategy_called_forgery(monkeypatch):
    own = type("Own", (ByzantineStrategy,), {"name": "forgery"})
    monkeypatch.setattr(Simplex, "strategies", (own,))

    assert strategies_of("sim.examples.simplex:Simplex")["forgery"] is own
