"""Chooses which byte of a node's journal a drill damages. The damage must be one that the node can recognise and repair."""

import re
from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from node.storage.segment import BATCH_HEADER_SIZE, parse_segment

_SEGMENT: Final = re.compile(r"journal-(\d{16})\.seg")
_AFTER: Final = 4
"""This many batches (records that were written together) stay intact after the damaged one. They show that it had been
durable."""


def place_to_damage(names: Iterable[str], read: Callable[[str], bytes], rng: Random) -> tuple[str, int] | None:
    """Return (file, offset of a byte) in the newest segment of the journal, or None if it is too short. `names`: the files of the
    node. `read` returns the content of one."""
    segments = sorted(name for name in names if _SEGMENT.fullmatch(name))
    if not segments:
        return None
    name = segments[-1]
    segment = parse_segment(name, int(name[len("journal-") : -len(".seg")]), read(name), None)
    batches = [batch for batch in segment.batches[:-_AFTER] if batch.records]
    if not batches:
        return None
    batch = rng.choice(batches)
    return name, rng.randrange(batch.offset + BATCH_HEADER_SIZE, batch.end)
