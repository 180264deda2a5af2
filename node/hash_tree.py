"""A hash tree: computes one digest of many named parts, such as the keys of a store. Only parts that changed since the last
digest are hashed again.

The parts are distributed over a fixed number of buckets, and the buckets form groups. The digest is a hash of the groups'
hashes.

`digest` hashes all changed parts at once. If there are many, the owner can instead call `freeze`, and then `advance` repeatedly,
with other work in between."""

from collections.abc import Callable, Iterable
from hashlib import sha256
from itertools import islice
from typing import Any, Final

BUCKETS: Final = 1024
_GROUP: Final = 32
"""Number of buckets in a group. After a change, the part, its bucket, its group and the root are hashed again."""
FEW: Final = 64
"""If there are at most this many parts, they are hashed as one list. That is cheaper than three levels of hashes."""
MAX_CHANGED: Final = 1 << 14
"""About how many changed parts may wait to be hashed with the next digest. If there are more, `keep_up` hashes the oldest."""
AT_ONCE: Final = 256
"""If there are more, `keep_up` hashes at least this many. Removing names one by one from the front of a large dict is slow."""
MAX_BYTES: Final = 8 << 20
"""Maximum size of the changed parts. When it is exceeded, `keep_up` hashes all of them, which takes about 20 ms."""
CHEAP: Final = 16
"""Hashing a part takes about as long as hashing its bucket again if that has this many parts."""

_EMPTY: Final = bytes(32)
_EMPTY_GROUP: Final = sha256(_EMPTY * _GROUP).digest()


type HashOf = Callable[[Any], bytes | None]
"""Function that returns a 32-byte hash of a part's name and current content, or None if the part does not exist."""


class HashTree:
    """Two trees with the same parts have the same digest, in whatever order the parts were added.

    The owner of the parts passes the hash function with each call. The tree does not store it, because tree and owner would then
    refer to each other, and only the garbage collector could free them. A simulation rarely runs the garbage collector."""

    def __init__(self, number_of: Callable[[Any], int]) -> None:
        """`number_of(name)` returns an integer that selects the bucket. It must be the same in every process, and evenly
        distributed."""
        self._number_of = number_of
        self._parts: dict[int, dict[Any, bytes]] = {}  # bucket -> name -> hash
        self._buckets: list[bytes] = []  # hash of each bucket; empty until the first digest of more than FEW parts
        self._groups: list[bytes] = []  # hash of each group
        self.changed: dict[Any, None] = {}
        """Names of parts that were added, changed or removed since they were last hashed. The owner adds names here, and calls
        `keep_up` from time to time."""
        self._bytes = 0  # size of the changed parts, as far as it was reported to `keep_up`
        self._stale: dict[int, None] = {}
        """Buckets whose hash in `_buckets` is out of date."""
        self._stale_groups: dict[int, None] = {}
        """The same for groups, as far as the hashes of their buckets are up to date."""
        self._top = b""
        """The digest. Empty if changed parts were hashed since it was computed."""
        self._frozen: list[Any] = []
        """Names of parts that are still to be hashed with the content that they had at the last `freeze`."""
        self._hash_frozen: HashOf | None = None
        """Hashes them. None if there is no unfinished digest."""
        self._frozen_top = b""
        """The digest of the content at the last `freeze`, as soon as it is known."""

    def keep_up(self, hash_of: HashOf, size: int = 0) -> None:
        """Hash changed parts now if there are too many, or if they are too large. `size`: bytes that have changed since the last
        call; short parts need not be counted."""
        self._bytes += size
        if self._bytes > MAX_BYTES:
            self._hash_changed(hash_of)
            return
        excess = len(self.changed) - MAX_CHANGED
        if excess <= 0:
            return
        excess = max(excess, AT_ONCE)
        if self._hash_frozen is not None:
            self.advance(excess)  # an older content of the same parts must not replace the present one later
            return
        oldest = list(islice(self.changed, excess))
        self._hash_parts(oldest, hash_of)
        for name in oldest:
            del self.changed[name]

    def _hash_changed(self, hash_of: HashOf) -> None:
        """Hash all changed parts with their present content."""
        while self._hash_frozen is not None:
            self.advance(MAX_CHANGED)  # an older content of the same parts must not replace the present one later
        self._hash_parts(self.changed, hash_of)
        self.changed.clear()
        self._bytes = 0

    def _hash_parts(self, names: Iterable[Any], hash_of: HashOf) -> None:
        parts, stale, number_of = self._parts, self._stale, self._number_of
        for name in names:
            bucket = number_of(name) % BUCKETS
            stale[bucket] = None
            found = hash_of(name)
            if bucket not in parts:
                parts[bucket] = {}
            if found is not None:
                parts[bucket][name] = found
            else:
                parts[bucket].pop(name, None)
                if not parts[bucket]:
                    del parts[bucket]
        self._top = b""

    def freeze(self, hash_of: HashOf) -> None:
        """Begin to compute the digest of all parts as they are now; `advance` continues. `hash_of` must give the hashes of their
        present content also after they have changed, and must not refer to the owner of this tree."""
        while self._hash_frozen is not None:
            self.advance(MAX_CHANGED)
        self._frozen = list(self.changed)
        self._hash_frozen = hash_of
        self.changed.clear()
        self._bytes = 0

    def advance(self, most: int) -> bytes | None:
        """Hash up to `most` parts with their content at the last `freeze`, or do about as much of the work that remains after
        that. Returns the digest of that content if it is known now, else None."""
        if self._hash_frozen is not None:
            if self._frozen:
                self._hash_parts(self._frozen[-most:], self._hash_frozen)
                del self._frozen[-most:]
            if self._frozen or not (self._has_few() or self._hash_buckets(CHEAP * most)):
                return None
            self._hash_frozen = None
            self._frozen_top = self._digest_of_hashes()
        return self._frozen_top

    def digest(self, hash_of: HashOf) -> bytes:
        """Return a 32-byte hash of all parts."""
        if self.changed or self._hash_frozen is not None:
            self._hash_changed(hash_of)
        return self._digest_of_hashes()

    def _digest_of_hashes(self) -> bytes:
        """Return the digest that results from the hashes of the parts."""
        if not self._top:
            self._top = self._of_few() if self._has_few() else self._of_many()
        return self._top

    def _has_few(self) -> bool:
        return len(self._parts) <= FEW and sum(map(len, self._parts.values())) <= FEW

    # A part's hash covers its name, so the sorted hashes alone identify the set of parts.

    def _of_few(self) -> bytes:
        hashes: list[bytes] = []
        for part in self._parts.values():
            hashes += part.values()
        hashes.sort()
        return sha256(b"few" + b"".join(hashes)).digest()

    def _of_many(self) -> bytes:
        self._hash_buckets(1 << 62)
        buckets, groups = self._buckets, self._groups
        for group in self._stale_groups:
            groups[group] = sha256(b"".join(buckets[group * _GROUP : (group + 1) * _GROUP])).digest()
        self._stale_groups.clear()
        return sha256(b"".join(groups)).digest()

    def _hash_buckets(self, most: int) -> bool:
        """Hash buckets whose hash is out of date, until they had `most` parts in total. Returns whether all hashes are up to date
        now."""
        if not self._buckets:
            self._buckets, self._groups = [_EMPTY] * BUCKETS, [_EMPTY_GROUP] * (BUCKETS // _GROUP)
        while self._stale and most > 0:
            bucket, _ = self._stale.popitem()
            hashes = sorted(self._parts[bucket].values()) if bucket in self._parts else []
            self._buckets[bucket] = sha256(b"".join(hashes)).digest() if hashes else _EMPTY
            self._stale_groups[bucket // _GROUP] = None
            most -= len(hashes) + 1
        return not self._stale
