"""A small state machine behind a session table, and commands for it."""

from collections.abc import Sequence

from node.protocol import Outcome, Refused
from node.state.blocks import commands_group
from node.state.sessions import Sessions

CHAIN = b"c" * 32


class Tally:
    """A state machine: a list of commands. The result of a command is the length of the list."""

    def __init__(self) -> None:
        self.taken: list[bytes] = []

    def __call__(self, commands: Sequence[bytes]) -> list[bytes]:
        results = []
        for command in commands:
            self.taken.append(command)
            results.append(b"%d" % len(self.taken))
        return results


def chain(index: int) -> bytes:
    return b"%032d" % index


def apply(
    table: Sessions, tally: Tally, index: int, name: int, seqs: Sequence[int], low: int = 0, place: int = 0
) -> list[Outcome | Refused]:
    """Apply commands of the session `name`, which begin at (index, place) in the log. Returns the replies."""
    group = commands_group(name, low, seqs, [b"%d" % seq for seq in seqs])
    return table.apply(group, index, place, chain(index), tally)
