"""Makes the commands and queries of the key-value store, and reads the answers. `node.kv` describes the format."""

import reprlib
from typing import Final, Protocol

import msgpack

from node.encoded import KvCommand
from node.kv.machine import APPEND, CAS, GET, PUT

type Data = bytes | str
"""A key or a value. A text stands for its bytes in UTF-8."""

_pack: Final = msgpack.Packer().pack


class Answer(Protocol):
    """What `query` returns."""

    result: bytes


def put(key: Data, value: Data) -> bytes:
    """Return a command that sets a key, for `client.submit`. Keys and values are bytes, or texts, which are stored as UTF-8.

    By default, a key and its value may have almost 64 KiB together. `submit` raises BadCommand if they are longer, and Declined
    if the store is full."""
    return KvCommand(_pack([PUT, _as_bytes(key, "key"), _as_bytes(value, "value")]))


def append(key: Data, value: Data) -> bytes:
    """Return a command that appends to the value of a key, for `client.submit`. A missing value counts as empty. `submit` raises
    Declined if the value would grow beyond 1 MiB, or if the store is full."""
    return KvCommand(_pack([APPEND, _as_bytes(key, "key"), _as_bytes(value, "value")]))


def cas(key: Data, expected: Data | None, value: Data) -> bytes:
    """Return a compare-and-set for `client.submit`. It sets a key only if its value is `expected`, or with None only if the key
    does not exist. The result's `succeeded` says whether it did, and so does the result's truth:

        if client.submit(kv.cas("lock", None, "Anna")):
            ...  # Anna has the lock

    The store cannot delete a key. So for a lock that is released again, let a value such as "" mean that it is free."""
    old = None if expected is None else _as_bytes(expected, "expected value")
    return KvCommand(_pack([CAS, _as_bytes(key, "key"), old, _as_bytes(value, "value")]))


def get(key: Data) -> bytes:
    """Return a query for the value of a key, for `client.query`. The answer is not the value, and is true even if the key does
    not exist. Read it with `text_of` or `value_of`, as in `kv.text_of(client.query(kv.get("colour")))`."""
    query: bytes = _pack([GET, _as_bytes(key, "key")])
    return query


def value_of(result: Answer | bytes) -> bytes | None:
    """Return the value that a `get` has found, as bytes, or None if the key does not exist. `result`: what `client.query` has
    returned, or its field `result`."""
    match msgpack.unpackb(getattr(result, "result", result)):
        case [bytes() | None as value]:
            return value
    raise ValueError("this is not the answer to a `get`; to learn whether a write has had its effect, look at its `succeeded`")


def text_of(result: Answer | bytes) -> str | None:
    """Return the value that a `get` has found, as a text, or None if the key does not exist. `result`: what `client.query` has
    returned, or its field `result`. Raises UnicodeDecodeError if the value is not UTF-8."""
    value = value_of(result)
    return None if value is None else value.decode()


def _as_bytes(data: object, name: str) -> bytes | bytearray | memoryview:
    if isinstance(data, bytes | bytearray | memoryview):
        return data
    if isinstance(data, str):
        return data.encode()
    advice = 'the store cannot delete a key, but it can hold ""' if data is None else "convert it, for example with str()"
    raise TypeError(f"the {name} must be a text or bytes, not {reprlib.repr(data)}; {advice}")
