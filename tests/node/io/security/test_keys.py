"""Tests that keys are saved completely or not at all, and that signatures are verified without errors, whatever the bytes are."""

import errno
import os
from hashlib import sha512
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from signed_peers import KEY

from node.io.security.keys import MemberKeyring, SigningKey, SigningKeyError, load_key, verify

P = 2**255 - 19
D = -121665 * pow(121666, -1, P) % P
ORDER = 2**252 + 27742317777372353535851937790883648493
Point = tuple[int, int]


def add(p: Point, q: Point) -> Point:
    (x1, y1), (x2, y2) = p, q
    mixed = D * x1 * x2 * y1 * y2
    return (x1 * y2 + x2 * y1) * pow(1 + mixed, -1, P) % P, (y1 * y2 + x1 * x2) * pow(1 - mixed, -1, P) % P


def times(factor: int, point: Point) -> Point:
    total = (0, 1)
    for bit in f"{factor:b}":
        total = add(total, total)
        if bit == "1":
            total = add(total, point)
    return total


def point_at(y: int) -> Point:
    """Returns the point of the curve with this y and an even x (RFC 8032, section 5.1.3)."""
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * pow(2, (P - 1) // 4, P) % P
    return P - x if x & 1 else x, y


B = point_at(4 * pow(5, -1, P) % P)
OF_ORDER_8 = point_at(0x7A03AC9277FDC74EC6CC392CFA53202A0F67100D760B3CBA4FD84D3D706A17C7)


def encode(point: Point) -> bytes:
    return (point[1] | (point[0] & 1) << 255).to_bytes(32, "little")


def signature_with(point: Point, nonce: int, secret: int, key: bytes, data: bytes) -> bytes:
    """Returns a signature whose first half is `point`. An honest signer takes nonce * B."""
    h = int.from_bytes(sha512(encode(point) + key + data).digest(), "little")
    return encode(point) + ((nonce + h * secret) % ORDER).to_bytes(32, "little")


def accepted(key: bytes, data: bytes, signature: bytes) -> bool:
    """Returns a node's verdict on a signature, which must be the same for a client and for a member."""
    verdict = verify(key, data, signature)
    assert MemberKeyring(KEY, {"n1": key}).verify("n1", data, signature) == verdict
    return verdict


@settings(max_examples=30, derandomize=True)
@given(st.binary(max_size=80), st.binary(max_size=80), st.binary(max_size=80))
def test_random_keys_and_signatures_are_invalid_and_raise_no_exception(key: bytes, data: bytes, signature: bytes) -> None:
    assert not verify(key, data, signature)
    assert not verify(KEY.public, data, signature)


def test_a_published_signature_is_valid_and_its_second_form_is_not() -> None:
    """The second test vector of RFC 8032. Adding the group's order to the second half of a signature gives other bytes, which
    some libraries accept. Then one request could have two signatures."""
    key = bytes.fromhex("3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c")
    signature = bytes.fromhex(
        "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da"
        "085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00"
    )
    assert verify(key, b"\x72", signature)
    assert not verify(key, b"\x73", signature)
    second = (int.from_bytes(signature[32:], "little") + ORDER).to_bytes(32, "little")
    assert not verify(key, b"\x72", signature[:32] + second)
    assert not verify(bytes(32), b"\x72", signature), "a key of small order"


def test_a_signature_with_a_changed_bit_or_length_is_refused() -> None:
    signature = KEY.sign(b"data")
    assert accepted(KEY.public, b"data", signature)
    changed = [(int.from_bytes(signature, "little") ^ 1 << bit).to_bytes(64, "little") for bit in range(512)]
    assert not any(accepted(KEY.public, b"data", other) for other in (*changed, signature + b"\0", signature[:32]))


def test_a_signature_in_its_second_form_or_with_the_opposite_point_is_refused() -> None:
    key, point = encode(times(5, B)), times(9, B)
    good = signature_with(point, 9, 5, key, b"")
    assert accepted(key, b"", good)
    assert not accepted(key, b"", good[:32] + (int.from_bytes(good[32:], "little") + ORDER).to_bytes(32, "little"))
    assert not accepted(key, b"", signature_with((P - point[0], point[1]), 9, 5, key, b""))


@pytest.mark.parametrize("multiple", range(8))
def test_a_point_of_small_order_is_refused_in_a_signature_and_as_a_key(multiple: int) -> None:
    """Libraries differ here. With these keys the equation holds for at least one in eight signatures."""
    key, small = encode(add(times(5, B), OF_ORDER_8)), times(multiple, OF_ORDER_8)
    texts, honest = [b"%d" % number for number in range(80)], times(9, B)
    assert {accepted(key, data, signature_with(add(honest, small), 9, 5, key, data)) for data in texts} == {True, False}
    assert not any(accepted(key, data, signature_with(small, 0, 5, key, data)) for data in texts)
    assert not any(accepted(encode(small), data, signature_with(honest, 9, 0, encode(small), data)) for data in texts)


def test_a_key_can_be_saved_after_an_attempt_that_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    key, path = SigningKey(), tmp_path / "signing.pem"
    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", fail)
        with pytest.raises(SigningKeyError, match="no space left on device"):
            key.save(path)
    key.save(path)
    assert load_key(path).public == key.public
    with pytest.raises(SigningKeyError, match="exists already and is not overwritten"):
        key.save(path)
