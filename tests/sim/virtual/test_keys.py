"""Tests of the keys in simulated runs: each party can sign only as itself, and everyone can verify."""

import pytest

from sim.faults.byzantine.keys import KEY_SIZE, SIGNATURE_SIZE, Notary


def test_a_member_signs_as_itself_and_everybody_verifies_it() -> None:
    notary = Notary(("n1", "n2"))
    signature = notary.keyring("n1").sign(b"words")
    assert len(signature) == SIGNATURE_SIZE
    assert notary.keyring("n2").verify("n1", b"words", signature)
    assert not notary.keyring("n2").verify("n2", b"words", signature)
    assert not notary.keyring("n2").verify("n1", b"other words", signature)
    assert not notary.keyring("n2").verify("n1", b"words", bytes(SIGNATURE_SIZE))
    assert not notary.keyring("n2").verify("n1", b"words", b"")


def test_a_node_that_is_no_member_has_no_key_and_no_valid_signature() -> None:
    notary = Notary(("n1",))
    with pytest.raises(KeyError):
        notary.signer("n9")
    assert not notary.verify("n9", b"words", notary.signer("n1").sign(b"words"))


def test_a_client_is_known_by_its_public_key_alone() -> None:
    notary = Notary(("n1",))
    one, other = notary.client("c1"), notary.client("c2")
    signature = one.sign(b"words")
    assert len(one.public) == KEY_SIZE
    assert notary.verify_key(one.public, b"words", signature)
    assert not notary.verify_key(other.public, b"words", signature)
    assert not notary.verify_key(b"", b"words", signature)
    # A member and a client with the same name have different keys.
    assert not notary.verify_key(one.public, b"words", Notary(("c1",)).signer("c1").sign(b"words"))


def test_two_notaries_have_the_same_keys_only_if_they_have_the_same_secret() -> None:
    first, again = Notary(("n1",)), Notary(("n1", "n2"))
    assert first.signer("n1").sign(b"x") == again.signer("n1").sign(b"x")
    assert Notary(("n1",), b"another").signer("n1").sign(b"x") != first.signer("n1").sign(b"x")
