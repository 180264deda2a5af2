"""Estimates the work of commands that take longer than interactions of the same length (`node.machine.HasSlowCommands`).

The unit is the time that one byte of an OBSERVE command takes. The estimates decide how many commands share a log entry and a
turn. They are no part of the replicated state, so they may differ between releases."""

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from node.ranking.arithmetic.layout import PAGE_ITEMS
from node.ranking.commands import Kind, decode
from node.ranking.model.state import State
from node.ranking.settings import ModelSettings

_ORDINARY: Final = frozenset(
    bytes((0x90 + elements, kind))
    for kind in (Kind.OBSERVE, Kind.OBSERVE_SIGNED, Kind.IMPORT, Kind.IMPORT_SIGNED)
    for elements in (4, 6)
)
"""The first two bytes of nearly all interactions: a short msgpack array, and the kind. These commands need not be decoded."""
_IMPORTS: Final = frozenset(start for start in _ORDINARY if start[1] in (Kind.IMPORT, Kind.IMPORT_SIGNED))

_ROW: Final = {Kind.DELTA: 4, Kind.SET: 4, Kind.UPSERT: 12, Kind.RETITLE: 12, Kind.COUNTS: 4}
"""Kind -> work for each row, for commands that change their rows one by one."""
_ERASE: Final = 24
"""Work for erasing any rows from one version."""
_ERASED_A_UNIT: Final = 2
"""So many rows of one version, or pages of a list of seen items, are erased in a unit."""
_LISTED_ID: Final = 8
"""Work for entering an id in a list of `node.ranking.tables.lists`, or removing it."""
_SWEPT_ID: Final = 2
"""With the rules 3, the work of the sweep for each id that a command names (`node.ranking.removal.turnover.ID_WORK`)."""
_ID_FIELD: Final = {Kind.UPSERT: 1, Kind.RETITLE: 1, Kind.DELETE: 1, Kind.FORGET: 1, Kind.SET: 2}
"""Kind -> the index of the field that lists its ids, for the commands that do a step of the sweep."""
_SMALL_MODEL: Final = 640
"""If a full model is limited to fewer ids than this, it makes room in so many portions that these cost more than learning."""
_VERSION: Final = 256
"""Work for beginning a version, a reset or new settings, or for hashing a block of records of imports."""
_COPIED_A_UNIT: Final = 1024
"""So many bytes of a version are copied in a unit."""

_decode: Final = lru_cache(maxsize=16)(decode)
"""A node asks for the work of a command up to four times, and checking its fields takes longer than the estimate."""


def are_imports(commands: Sequence[bytes]) -> bool:
    """Return whether these commands import rows."""
    return all(command[:2] in _IMPORTS for command in commands)


def forget_anybody(commands: Sequence[bytes]) -> bool:
    """Return whether one of these commands is a FORGET."""
    for command in commands:
        if command[:2] not in _ORDINARY:
            with suppress(Exception):  # as in `extra_bytes`
                if _decode(command)[0] == Kind.FORGET:
                    return True
    return False


def extra_bytes(commands: Sequence[bytes], state: State, block_bytes: int) -> int:
    """Return the work of `commands` beyond their length. No command counts for more than `block_bytes`, which gives it an entry
    of its own."""
    extra, expiring = 0, _expiring(state)
    for command in commands:
        if command[:2] in _ORDINARY:
            if expiring:
                extra += min(expiring * len(command), block_bytes)
            continue
        # A command that is malformed or triggers a bug gets its result when it is applied. It must not stop the replicas here.
        with suppress(Exception):
            fields = _decode(command)
            extra += min(_work(fields, state) + _sweeping(fields, state), block_bytes)
    return extra


def _work(fields: list[Any], state: State) -> int:
    kind = fields[0]
    if kind in (Kind.UPSERT, Kind.RETITLE, Kind.COUNTS):
        return _ROW[kind] * len(fields[1])
    if kind in (Kind.DELTA, Kind.SET):
        return _ROW[kind] * len(fields[2])
    if kind in (Kind.PUBLISH, Kind.RESET):
        # The copy is put off, but the very next command may need it.
        return _VERSION + state.live().size() // _COPIED_A_UNIT
    if kind in (Kind.CONFIGURE, Kind.NOTE_IMPORT):
        return _VERSION
    if kind == Kind.HIDE:
        return _listing(len(fields[1]), state)
    if kind == Kind.DELETE:
        return _erasing(len(fields[1]), state) + _listing(len(fields[1]), state)
    if kind == Kind.FORGET:
        return _erasing(len(fields[1]), state) + _pages_of(fields[1], state) // _ERASED_A_UNIT
    return 0


def _expiring(state: State) -> int:
    """Return the additional work for each byte of a command with interactions, because ids may have to expire for it."""
    settings = state.settings
    if not isinstance(settings, ModelSettings) or not settings.expire:
        return 0
    return 1 + _SMALL_MODEL // min(settings.max_users, settings.max_items)


def _sweeping(fields: list[Any], state: State) -> int:
    """Return the work of the step of the sweep that follows this command."""
    if state.rules < 3 or fields[0] not in _ID_FIELD:
        return 0
    ids = fields[_ID_FIELD[fields[0]]]
    return _ERASE + _SWEPT_ID * len(ids)


def _listing(ids: int, state: State) -> int:
    return _LISTED_ID * ids if state.model > 2 else 0


def _erasing(rows: int, state: State) -> int:
    # All versions that there can be, because commands that are not applied yet may publish them.
    return (1 + state.settings.max_versions) * (_ERASE + rows // _ERASED_A_UNIT)


def _pages_of(users: list[Any], state: State) -> int:
    """Return about how many pages the lists of seen items of these users have."""
    if state.model == 1:
        return 0
    slots = [slot for slot in state.user_slots.find(users) if slot >= 0]
    return int(state.seen_count[slots].sum()) // PAGE_ITEMS
