"""Phrases that the report and the archives share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sim.crash.recording.recorded_run import NumberedCut

NOT_CHECKED: Final = "not checked: "
"""A note that names a limit of the test begins with this. Recordings store their notes as texts, so these words must stay."""

_LOST: Final = {
    "nothing": "kept all writes that had reached the disk",
    "everything": "lost everything that was not flushed",
    "writes": "lost some of the writes that were not flushed",
    "blocks": "lost some of the 4 KiB blocks that were not flushed",
    "sectors": "lost some of the 512-byte sectors that were not flushed",
}
_LISTED: Final = 3


def cut_in_words(cut: NumberedCut) -> str:
    return moment_in_words(cut.aim, cut.cut.loss)


def moment_in_words(aim: str, loss: str) -> str:
    return f"The cut came {aim}, and {_LOST[loss]}."


def count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' * (number != 1)}"


def listed(words: Sequence[str], most: int = _LISTED) -> str:
    """Returns a phrase such as "a, b and 3 more"."""
    shown = [*words[:most], f"{len(words) - most:,} more"] if len(words) > most else list(words)
    return " and ".join(filter(None, [", ".join(shown[:-1]), *shown[-1:]]))
