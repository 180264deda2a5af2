"""The state machine of the key-value store: see `node.kv`."""

from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha256
from typing import Any, Final
from zlib import crc32

import msgpack

from consensus.marks import sometimes
from consensus.wire import unpack_arrays
from node.hash_tree import HashTree
from node.kv.snapshots import from_chunks, to_chunks
from node.machine import QueryError, apply_each

PUT: Final = 1
APPEND: Final = 2
CAS: Final = 3
GET: Final = 4

OK: Final = 0
MISMATCH: Final = 1
BAD: Final = 2
"""The command is malformed."""
FULL: Final = 3
"""The value or the whole state would exceed its limit. Nothing was changed."""
LONG_MISMATCH: Final = 4
"""Like MISMATCH: the value is not the expected one. It is too long to be returned, so the result contains only its length."""
FAILED: Final = 5
"""The command triggered a bug in the machine. Nothing was changed."""

MAX_KEY_BYTES: Final = 1024
MAX_VALUE_BYTES: Final = 1 << 20
"""Maximum bytes of a key and of a value."""
MAX_RETURNED_BYTES: Final = 4096
"""Maximum bytes of a value that a failed compare-and-set returns. Client sessions remember all results, so short commands must
not have long results."""
KEY_COST_BYTES: Final = 512
"""Approximate bytes of memory that each key needs in addition to the key and its value."""
_ARGUMENTS: Final = {PUT: 3, APPEND: 3, CAS: 4}
"""Kind -> number of elements of the command, including the kind."""
_BIN_8: Final = 0xC4
_BIN_16: Final = 0xC5
"""In msgpack, these bytes begin a byte string. Its length follows in one or two bytes."""
_SHORT_PUT: Final = bytes((0x93, PUT, _BIN_8))
"""How a put with a short key begins: an array of three, the kind, a byte string."""
_KEY_AT: Final = 4
"""Where its key begins, after one byte for the key's length."""
SHORT_BYTES: Final = 1024
"""Values up to this length are hashed in negligible time, so their size is not reported to `HashTree.keep_up`."""
_LONG_BYTES: Final = 4096
"""An append to a longer value is a slow command, because the whole value is copied and hashed again."""
_HASHED_A_BYTE: Final = 16
"""So many bytes of a value are copied and hashed in the time in which one byte of short commands is applied."""


_encode: Final = msgpack.Packer(use_bin_type=True, autoreset=True).pack


def _pack(value: Any) -> bytes:
    packed: bytes = _encode(value)
    return packed


_DONE: Final = _pack([OK])


def _problem(command: Any) -> str | None:
    """Return what is wrong with a decoded command, or None."""
    if type(command) is not list or not command or type(command[0]) is not int:
        return "a command is an array [kind, key, ...]; see node.kv"
    kind = command[0]
    length = _ARGUMENTS.get(kind)
    if length is None:
        return f"unknown command kind {kind}; known: put {PUT}, append {APPEND}, compare-and-set {CAS}"
    if len(command) != length:
        return f"command kind {kind} has {length - 1} arguments, got {len(command) - 1}"
    if type(command[1]) is not bytes or len(command[1]) > MAX_KEY_BYTES:
        return f"the key must be at most {MAX_KEY_BYTES} bytes (msgpack bin)"
    if type(command[-1]) is not bytes or len(command[-1]) > MAX_VALUE_BYTES:
        return f"the value must be at most {MAX_VALUE_BYTES} bytes (msgpack bin)"
    if kind == CAS and command[2] is not None and type(command[2]) is not bytes:
        return "the expected value must be bytes or nil"
    return None


def _parse(data: bytes) -> Any:
    """Decode a command or query. Returns None if it is malformed."""
    try:
        return unpack_arrays(data, 1)
    except MemoryError:
        raise  # other replicas may have enough memory (`node.machine.LOCAL_ERRORS`)
    except Exception:
        return None


def _hash(key: bytes, value: bytes) -> bytes:
    return sha256(_encode((key, value))).digest()


def _failed(error: str) -> bytes:
    return _pack([FAILED, f"the machine trips over this command ({error}); nothing was changed"])


def _value_at(data: bytes) -> int:
    """Return where the value begins if `data` is a put with a key below 256 bytes and a value below 64 KiB. Otherwise return 0.
    The key begins at `_KEY_AT`. Most commands are such puts, and this takes a fraction of the time of decoding them."""
    size = len(data)
    if size < _KEY_AT + 2 or not data.startswith(_SHORT_PUT):
        return 0
    at = _KEY_AT + data[_KEY_AT - 1]
    if at + 2 <= size and data[at] == _BIN_8 and at + 2 + data[at + 1] == size:
        return at + 2
    if at + 3 <= size and data[at] == _BIN_16 and at + 3 + (data[at + 1] << 8 | data[at + 2]) == size:
        return at + 3
    return 0


class KvMachine:
    """The key-value store. Implements `node.machine.Machine`, `LargeMachine`, `HasSlowCommands` and `HasGradualDigest`."""

    block_bytes = 512 << 10
    """Maximum bytes of commands in a log entry."""

    def __init__(self) -> None:
        self._most = 1 << 62  # maximum bytes of the state
        self._clear()

    def _clear(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._size = 0
        self._longest = 0  # no value is longer, unless it is SHORT_BYTES
        # The tree distributes keys by their crc32, because Python's own hash differs between processes.
        self._tree = HashTree(crc32)
        self._changed = self._tree.changed

    def check(self, command: bytes) -> str | None:
        return None if _value_at(command) else _problem(_parse(command))

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        results = apply_each(commands, self._apply_one, _failed)
        self._tree.keep_up(self._hash_of)
        return results

    def extra_bytes(self, commands: Sequence[bytes]) -> int:
        if self._longest <= _LONG_BYTES:
            return 0
        extra = 0
        for data in commands:
            command = None if _value_at(data) else _parse(data)
            if command is not None and _problem(command) is None and command[0] == APPEND:
                size = len(self._values.get(command[1], b""))
                if size > _LONG_BYTES:
                    extra += size // _HASHED_A_BYTE
        return extra

    def limit(self, most: int) -> None:
        self._most = most

    def _apply_one(self, data: bytes) -> bytes:
        if at := _value_at(data):
            return self._set(data[_KEY_AT : _KEY_AT + data[_KEY_AT - 1]], data[at:]) or _DONE
        command = _parse(data)
        problem = _problem(command)
        if problem is not None:
            return _pack([BAD, problem])
        kind, key = command[0], command[1]
        if kind == PUT:
            return self._set(key, command[2]) or _DONE
        old = self._values.get(key)
        if kind == APPEND:
            if old is not None and len(old) + len(command[2]) > MAX_VALUE_BYTES:
                return _pack([FULL, f"the value would be longer than {MAX_VALUE_BYTES} bytes"])
            value = command[2] if old is None else old + command[2]
            return self._set(key, value) or _pack([OK, len(value)])
        if old != command[2]:
            if old is not None and len(old) > MAX_RETURNED_BYTES:
                return _pack([LONG_MISMATCH, len(old)])
            return _pack([MISMATCH, old])
        return self._set(key, command[3]) or _DONE

    def _set(self, key: bytes, value: bytes) -> bytes | None:
        """Set a key and return None. If there is no room, change nothing and return the result FULL."""
        size, old = len(value), self._values.get(key)
        more = size - len(old) if old is not None else size + len(key) + KEY_COST_BYTES
        if more > 0 and self._size + more > self._most:
            sometimes("a value does not fit into the replicated state")
            return _pack([FULL, f"the state is limited to {self._most} bytes and takes {self._size}"])
        self._size += more
        self._values[key] = value
        counted = len(old) if size > SHORT_BYTES and old is not None and key in self._changed else 0
        self._changed[key] = None
        if size > SHORT_BYTES:
            self._longest = max(self._longest, size)
            self._tree.keep_up(self._hash_of, size - counted)
        return None

    def _hash_of(self, key: bytes) -> bytes:
        return _hash(key, self._values[key])

    def query(self, query: bytes) -> bytes:
        parsed = _parse(query)
        if type(parsed) is not list or len(parsed) != 2 or parsed[0] != GET or type(parsed[1]) is not bytes:
            raise QueryError(f"a query is the array [{GET}, key] with a key of bytes")
        return _pack([self._values.get(parsed[1])])

    def digest(self) -> bytes:
        return self._tree.digest(self._hash_of)

    def begin_digest(self) -> tuple[int, Callable[[int], bytes | None]]:
        values = self._values
        frozen = {key: values[key] for key in self._changed}
        self._tree.freeze(lambda key: _hash(key, frozen[key]))
        return len(frozen), self._tree.advance

    def snapshot(self) -> list[bytes]:
        return to_chunks(dict(self._values))

    def freeze(self) -> Callable[[], list[bytes]]:
        return partial(to_chunks, dict(self._values))

    def restore(self, chunks: Sequence[bytes]) -> None:
        values = from_chunks(chunks)
        self._clear()
        for key, value in values.items():
            self._size += len(key) + len(value) + KEY_COST_BYTES
            self._values[key] = value
            self._changed[key] = None
            self._longest = max(self._longest, len(value))
        self._tree.keep_up(self._hash_of, self._size)
