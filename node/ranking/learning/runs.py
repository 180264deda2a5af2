"""Finds runs of short OBSERVE commands, whose interactions can be admitted together. Creating the rows for one new id takes
nearly as long as for a hundred, and a client that reports each click by itself sends one interaction in a command."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from node.ranking.commands import MAX_ROWS, Kind, decode
from node.ranking.ids import Id

_OBSERVE: Final = bytes((0x94, Kind.OBSERVE))
"""The first two bytes of such a command: a msgpack array of four elements, and the kind."""
_SHORT_BYTES: Final = 256
"""A longer command has so many interactions that joining it with others saves little."""


@dataclass(slots=True)
class Run:
    """Consecutive commands. If `sizes` is not empty, all are well-formed OBSERVE commands with these numbers of interactions, and
    the other lists have those interactions, at most MAX_ROWS."""

    commands: list[bytes] = field(default_factory=list)
    sizes: list[int] = field(default_factory=list)
    users: list[Id] = field(default_factory=list)
    items: list[Id] = field(default_factory=list)
    values: list[int] = field(default_factory=list)


def split(commands: Sequence[bytes]) -> Iterator[Run]:
    """Divide commands into runs, in their order."""
    run = Run()
    for command in commands:
        users, items, values = _interactions(command)
        is_alike = bool(users) == bool(run.users)  # a run has only short OBSERVE commands, or only others
        if run.commands and (not is_alike or len(run.users) + len(users) > MAX_ROWS):
            yield run
            run = Run()
        run.commands.append(command)
        if users:
            run.sizes.append(len(users))
            run.users += users
            run.items += items
            run.values += values
    yield run


def _interactions(command: bytes) -> tuple[list[Id], list[Id], list[int]]:
    """Return the users, items and values of a short, well-formed OBSERVE command, and empty lists for any other."""
    if len(command) > _SHORT_BYTES or command[:2] != _OBSERVE:
        return [], [], []
    try:
        _, users, items, values = decode(command)
    except Exception:  # the command is then applied by itself, and its result says what is wrong
        return [], [], []
    return users, items, values or [1] * len(users)
