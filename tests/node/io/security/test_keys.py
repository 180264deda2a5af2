"""Tests that keys are saved completely or not at all, and that signatures are verified without errors, whatever the bytes are."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from signed_peers import KEY

from node.io.security.keys import SigningKey, SigningKeyError, load_key, verify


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
    order = (1 << 252) + 27742317777372353535851937790883648493
    second = (int.from_bytes(signature[32:], "little") + order).to_bytes(32, "little")
    assert not verify(key, b"\x72", signature[:32] + second)
    assert not verify(bytes(32), b"\x72", signature), "a key of small order"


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
