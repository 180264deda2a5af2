"""Phrases that the report and the archives share."""

import re
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Final

from sim.crash.recording.hazards import Act, Hazard
from sim.crash.recording.recorded_run import NumberedCut
from sim.crash.recording.trace import Call, Op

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
_GENERATED: Final = re.compile(
    r"""
    (?<![^\W_]) [0-9a-f]{8} (-[0-9a-f]{4}){3} -[0-9a-f]{12}       # a UUID
    | (?<=tmp) \w{6,} | (?<=tmp\.) \w{8,}                         # a name from `mkstemp`
    | (?<![^\W_]) (?!tmp) (?=[^\W_]{6}) [^\W_]*\d[A-Za-z][^\W_]*  # a hash, or a random word
    | (?<![^\W_]) \d+ (?![^\W_]) | \d{4,}                         # a counter or a time, but not the digit of `sqlite3`
    """,
    re.VERBOSE,
)
_TOKEN: Final = re.compile(r"[A-Za-z]+|\d+|.", re.DOTALL)


def cut_in_words(cut: NumberedCut) -> str:
    return moment_in_words(cut.aim, cut.cut.loss)


def moment_in_words(aim: str, loss: str) -> str:
    return f"The cut came {aim}, and {_LOST[loss]}."


def call_in_words(call: Call) -> str:
    if call.op in (Op.RENAME, Op.EXCHANGE):
        return f"the rename of {call.source} to {call.name}"
    if call.op == Op.WRITE:
        return f"the write to {call.name} at byte {call.offset:,}"
    words = {Op.CREATE: "creation", Op.REMOVE: "removal", Op.RESIZE: "resizing"}
    return f"the {words.get(Op(call.op), 'change')} of {call.name}"


def step_in_words(hazard: Hazard) -> str:
    """Returns words that also fit the other steps at the hazard's place."""
    act = hazard.place.step.act
    if hazard.call is None:
        return "the acknowledgement"
    if act is Act.APPEND:
        return f"the append to {hazard.call.name}"
    if act is Act.OVERWRITE:
        return f"each overwrite within {hazard.call.name}"
    return call_in_words(hazard.call)


def common_pattern(names: Iterable[str]) -> str:
    """Returns one name for all, with `*` for what varies or looks generated. It is for people, and so it keeps more of the names
    than `trace.pattern` does: `copy1` and `copy2` become `copy*`."""
    paths = [_GENERATED.sub("*", name) for name in dict.fromkeys(names)]
    if len({path.count("/") for path in paths}) > 1:
        return _common_ends(paths)
    return "/".join(map(_common_ends, zip(*(path.split("/") for path in paths), strict=True)))


def _common_ends(names: Sequence[str]) -> str:
    rows = [_TOKEN.findall(name) for name in names]
    tokens = _common_start(rows)
    if any(row != tokens for row in rows):
        end = _common_start([row[len(tokens) :][::-1] for row in rows])
        tokens = [*tokens, "*", *reversed(end)]
    return re.sub(r"\*([-_.]?\*)+", "*", "".join(tokens))


def _common_start(rows: Sequence[Sequence[str]]) -> list[str]:
    return [column[0] for column in takewhile(lambda column: len(set(column)) == 1, zip(*rows, strict=False))]


def listed(words: Sequence[str], most: int = _LISTED) -> str:
    """Returns a phrase such as "a, b and 3 more"."""
    shown = [*words[:most], f"{len(words) - most:,} more"] if len(words) > most else list(words)
    return " and ".join(filter(None, [", ".join(shown[:-1]), *shown[-1:]]))
