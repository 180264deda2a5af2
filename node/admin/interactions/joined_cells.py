"""Reads an id or a time that stands in several columns."""

import re
from collections.abc import Callable, Sequence
from typing import Any

from node.admin.tables.cells import BadCell
from node.ranking.ids import EXPECTED, Id, stored


def joined_id(readers: Sequence[Callable[[Any], Id]], cells: Sequence[Any]) -> Id:
    """Return an id such as `berlin/42`. Raises BadCell."""
    # Without escapes, `a/b` and `c` would be the same as `a` and `b/c`.
    parts = (str(read(cell)).replace("%", "%25").replace("/", "%2F") for read, cell in zip(readers, cells, strict=True))
    found = stored("/".join(parts))
    if found is None:
        raise BadCell(f"is not {EXPECTED}")
    return found


def joined_time(cells: Sequence[Any]) -> str | None:
    """Return a day and a time of day, or an hour, as one text. None: one of them is missing."""
    day, clock = ("" if cell is None else str(cell).strip() for cell in cells)
    if not day or not clock:
        return None
    day = re.sub(r"^(\d{4})(\d\d)(\d\d)$", r"\1-\2-\3", day.removesuffix(" 00:00:00"))
    if clock.isdecimal() and len(clock) <= 2:
        clock += ":00"
    return f"{day} {clock}"
