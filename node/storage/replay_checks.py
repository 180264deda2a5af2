"""What a node remembers of the entries that it has applied, so that it can tell whether a replay gives them the same meaning.

The checks are stored in the journal, as records of the node's own between those of the core (`node.storage.segment.OWN_KIND`).
`node.replica.replay` makes and compares them."""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from consensus.core import Record
from node.storage.segment import OWN_KIND, OWN_PREFIX

HASH_BYTES: Final = 8
"""A check guards against accidents and not against an attacker, so its hashes are short."""
CODE_BYTES: Final = 6
NO_STATE: Final = bytes(HASH_BYTES)
NO_CODE: Final = bytes(CODE_BYTES)
KEPT_FOR_PEERS: Final = 1024
"""So many checks are kept although a snapshot covers their entries. A peer that stopped a moment earlier still needs them."""

_CHECK: Final = struct.Struct(f"<Q{HASH_BYTES}s{HASH_BYTES}s{HASH_BYTES}s{CODE_BYTES}s")


@dataclass(slots=True)
class Check:
    """What applying one entry with commands has led to."""

    index: int
    chain: bytes
    """The beginning of the chain value, which tells this entry from one of another history."""
    results: bytes
    """A hash of the results of its commands."""
    state: bytes
    """A hash of the machine's state afterwards. NO_STATE if that was not computed."""
    code: bytes
    """What has applied it (`node.settings.Settings.code`)."""

    def encode(self) -> bytes:
        return _CHECK.pack(self.index, self.chain, self.results, self.state, self.code)

    @classmethod
    def decode(cls, data: bytes) -> Check:
        """Raises ValueError."""
        if len(data) != _CHECK.size:
            raise ValueError(f"the check of an entry has {_CHECK.size} bytes, not {len(data)}")
        return cls(*_CHECK.unpack(data))


_VOID: Final = Check(0, bytes(HASH_BYTES), bytes(HASH_BYTES), NO_STATE, NO_CODE)
"""Stands in the journal to say that all checks before it are void."""


class CheckTable:
    """The checks of one node, and the records that keep them in its journal."""

    def __init__(self, stored: Iterable[bytes]) -> None:
        """`stored`: the node's own records in the journal, oldest first. Raises ValueError if one is malformed."""
        self.by_index: dict[int, Check] = {}
        self.newest: Check | None = None
        """The check with the highest index."""
        self.unwritten: dict[int, Check] = {}
        """What `take_records` will return."""
        for data in stored:
            check = Check.decode(data)
            if check.index:
                self.put(check)
            else:
                self.void()
        self.unwritten.clear()

    def put(self, check: Check) -> None:
        """Add a check, or replace the one with its index."""
        self.by_index[check.index] = self.unwritten[check.index] = check
        if self.newest is None or check.index >= self.newest.index:
            self.newest = check

    def void(self) -> None:
        """Drop all checks, also from the journal."""
        self.by_index.clear()
        self.newest = None
        self.unwritten = {0: _VOID}

    def after(self, index: int) -> list[Check]:
        """Return the checks of the entries after `index`, in order."""
        return [self.by_index[later] for later in sorted(self.by_index) if later > index]

    def take_records(self) -> list[Record]:
        """Return the records of what has changed since the last call."""
        records = _records(self.unwritten.values())
        self.unwritten.clear()
        return records

    def state_records(self, snapshot_index: int) -> list[Record]:
        """Return the records with which a new segment begins, and drop the checks that are no longer needed."""
        covered = sorted(index for index in self.by_index if index <= snapshot_index)
        for index in covered[:-KEPT_FOR_PEERS]:
            del self.by_index[index]
        return _records(self.by_index.values())


def _records(checks: Iterable[Check]) -> list[Record]:
    return [(OWN_KIND, OWN_PREFIX + check.encode()) for check in checks]
