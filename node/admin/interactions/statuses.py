"""Tells the user what a column of statuses holds if the reading does not use it.

Every shop has its own words for an order that came to nothing, such as `wc-cancelled` or `Shipped - Returned to Seller`. So no
word decides whether there is a warning. The user is shown the values, and judges them.
"""

import re
import shlex
from collections import Counter
from collections.abc import Collection
from typing import Any, Final

from node.admin.interactions import events

SHOWN_VALUES: Final = 12
_SHOWN_CHARACTERS: Final = 40
_FEW_REGIONS: Final = 12
"""Up to this number, codes of two letters may be statuses as well as regions."""
_US_STATES: Final = frozenset(
    """al ak az ar ca co ct de dc fl ga hi id il in ia ks ky la me md ma mi mn ms mo mt ne nv nh nj nm ny nc nd oh ok or pa pr
    ri sc sd tn tx ut vt va wa wv wi wy alabama alaska arizona arkansas california colorado connecticut delaware
    districtofcolumbia florida georgia hawaii idaho illinois indiana iowa kansas kentucky louisiana maine maryland massachusetts
    michigan minnesota mississippi missouri montana nebraska nevada newhampshire newjersey newmexico newyork northcarolina
    northdakota ohio oklahoma oregon pennsylvania puertorico rhodeisland southcarolina southdakota tennessee texas utah vermont
    virginia washington westvirginia wisconsin wyoming""".split()  # noqa: SIM905 - a list would take a hundred lines
)


class StatusColumn:
    """Counts the values of an unused column of statuses, in bounded memory."""

    def __init__(self, name: str, flag: str, *, is_certain: bool) -> None:
        """`flag`: the option that would use the column, quoted for a shell. `is_certain`: whether the name can mean nothing else,
        unlike `state` or `result`."""
        self._name = name
        self._flag = flag
        self._is_certain = is_certain
        self._cells: Counter[str] = Counter()
        self._is_full = False

    def add(self, cell: Any) -> None:
        name = cell if type(cell) is str and cell in self._cells else events.type_of(cell)
        if name in self._cells or len(self._cells) < events.MAX_TYPES:
            self._cells[name] += 1
        else:
            self._is_full = True

    def warning(self, used: str | None) -> str | None:
        """Return the warning, or None if the column says nothing about its rows. `used`: the column of event types, if any."""
        names = [name for name in self._cells if name != events.EMPTY]
        if not names or (len(self._cells) == 1 and events.event_weight(names[0]) == 1):
            return None
        if not self._is_certain and (self._is_full or _are_regions(names) or _are_measurements(names)):
            return None
        found = f"{_short(self._name)} is not used, so rows are learned whatever it says: {self._counted()}"
        if self._is_full:
            return f"{found}. That is too many values for {self._flag}, so remove unwanted rows from the file"
        instead = f" (in place of {_short(used)}, as only one such column can be used)" if used else ""
        if len(self._cells) == 1 or (example := self._example(names)) is None:
            return f"{found}. To use it, give {self._flag} with --weights or --ignore{instead}"
        options = shlex.join(["--ignore", example, "--weights", f"{events.OTHERS}=1"])
        return f"{found}. To leave out some{instead}, list them in --ignore, as in: {self._flag} {options}"

    def _counted(self) -> str:
        shown = ", ".join(f"{_short(name)} ({rows:,})" for name, rows in self._cells.most_common(SHOWN_VALUES))
        others = len(self._cells) - SHOWN_VALUES
        return f"{shown} and {'over ' * self._is_full}{others:,} more" if others > 0 else shown

    def _example(self, names: Collection[str]) -> str | None:
        """Return a value as --ignore takes it: the rarest one that does not look like a like."""
        for name in sorted(names, key=lambda name: (_ends_like_a_like(name), self._cells[name])):
            # A comma would end the value, and a terminal does not show control characters. Neither matters in a type's name.
            spelling = "".join(one if one.isprintable() and one != "," else " " for one in name).strip()
            if spelling not in ("", events.OTHERS) and events.key_of(spelling) == events.key_of(name):
                return spelling
        return None


def _ends_like_a_like(name: str) -> bool:
    return events.event_weight(re.split(r"[\W_]", name)[-1]) == 1


def _are_regions(names: Collection[str]) -> bool:
    """Whether these are the states of addresses. A single other value is enough for a doubt."""
    if all(events.key_of(name) in _US_STATES for name in names):
        return True
    return len(names) > _FEW_REGIONS and all(re.fullmatch("[A-Z]{2}", name) for name in names)


def _are_measurements(names: Collection[str]) -> bool:
    return len(names) > SHOWN_VALUES and all(re.fullmatch(r"[-+]?[\d.,]+", name) for name in names)


def _short(text: str) -> str:
    """Return a text for a message of one line. Whoever prints the message spells out other control characters."""
    line = " ".join(text.split())
    return line if len(line) <= _SHOWN_CHARACTERS else line[:_SHOWN_CHARACTERS] + "..."
