"""What a node remembers of the entries that it has applied, so that it can tell whether a replay gives them the same meaning.

The checks are stored in the journal, as records of the node's own between those of the core (`node.storage.segment.OWN_KIND`).
`node.replica.replay` makes and compares them."""

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from consensus.core import NodeId, Record
from node.storage.segment import OWN_KIND, OWN_PREFIX

HASH_BYTES: Final = 8
"""A check guards against accidents and not against an attacker, so its hashes are short."""
CODE_BYTES: Final = 6
NO_STATE: Final = bytes(HASH_BYTES)
NO_CODE: Final = bytes(CODE_BYTES)
KEPT_FOR_PEERS: Final = 1024
"""So many checks are kept although a snapshot covers their entries. A peer that stopped a moment earlier still needs them."""

_CHECK: Final = struct.Struct(f"<Q{HASH_BYTES}s{HASH_BYTES}s{HASH_BYTES}s{CODE_BYTES}s")
_LEADER_MARK: Final = b"\xff" * 8
"""Stands where a check has its index."""
_TERM_BYTES: Final = 8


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


def encode_leader(leader: NodeId, term: int) -> bytes:
    return term.to_bytes(_TERM_BYTES, "little") + leader.encode()


def decode_leader(data: bytes) -> tuple[NodeId, int]:
    """Raises ValueError."""
    return data[_TERM_BYTES:].decode(), int.from_bytes(data[:_TERM_BYTES], "little")


def codes_in(stored: Iterable[bytes]) -> set[bytes]:
    """Return the `Check.code` of all checks among a node's own records, also of those that are void by now."""
    return {Check.decode(data).code for data in stored if not data.startswith(_LEADER_MARK)}


class CheckTable:
    """The checks of one node, and the records that keep them in its journal."""

    def __init__(self, stored: Iterable[bytes]) -> None:
        """`stored`: the node's own records in the journal, oldest first. Raises ValueError if one is malformed."""
        self.by_index: dict[int, Check] = {}
        self.newest: Check | None = None
        """The check with the highest index."""
        self.leaders: dict[NodeId, int] = {}
        """Member -> the last term in which this node has known it as Raft's leader. Only leaders acknowledge results, so this
        tells whose checks a node with new code must hear."""
        self.unwritten: dict[int | NodeId, bytes] = {}
        """The data of the records that `take_records` will return, by the index of a check or the name of a leader."""
        for data in stored:
            if data.startswith(_LEADER_MARK):
                self.note_leader(*decode_leader(data.removeprefix(_LEADER_MARK)))
            elif (check := Check.decode(data)).index:
                self.put(check)
            else:
                self.void()
        self.unwritten.clear()

    def note_leader(self, leader: NodeId, term: int) -> None:
        if term > self.leaders.get(leader, 0):
            self.leaders[leader] = term
            self.unwritten[leader] = _LEADER_MARK + encode_leader(leader, term)

    def put(self, check: Check) -> None:
        """Add a check, or replace the one with its index."""
        self.by_index[check.index] = check
        self.unwritten[check.index] = check.encode()
        if self.newest is None or check.index >= self.newest.index:
            self.newest = check

    def void(self) -> None:
        """Drop all checks, also from the journal."""
        self.by_index.clear()
        self.newest = None
        self.unwritten = {key: data for key, data in self.unwritten.items() if key in self.leaders} | {0: _VOID.encode()}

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
        leaders = [_LEADER_MARK + encode_leader(leader, term) for leader, term in self.leaders.items()]
        return _records([*leaders, *(check.encode() for check in self.by_index.values())])


def _records(contents: Iterable[bytes]) -> list[Record]:
    return [(OWN_KIND, OWN_PREFIX + data) for data in contents]
