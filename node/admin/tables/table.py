"""What the readers of all formats have in common."""

import re
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, Final

from node.admin.tables.batch import Batch, gathered
from node.admin.tables.batch import Row as Row

SAMPLE: Final = 200
"""Number of rows from which separator and header are found."""
MAX_COLUMNS: Final = 16_384

type KnowsHeader = Callable[[Sequence[str]], bool]
"""Says whether these cells are the names of columns that the caller looks for."""


@dataclass(frozen=True, slots=True)
class Format:
    """What the user says about a file. None: find it out."""

    separator: str | None = None
    encoding: str | None = None
    header: bool | None = None
    member: str | None = None
    """The file in an archive."""
    sheet: str | None = None
    more_files: tuple[Path, ...] = ()
    """Files and folders whose rows follow those of the first."""
    partitions: tuple[str, ...] = ()
    """Columns that are not in the file, but in the names of its folders."""


class Table(ABC):
    """Rows in columns with names. Without a header, the names are the numbers from 1."""

    row_name = "row"
    malformed = ""
    """What is wrong with a malformed row."""
    separator = ""
    has_fixed_columns = True
    """False: each row names its own."""
    has_header: bool | None = True
    """None: the first row is taken as the header, but nothing shows that it is one."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.columns: list[str] = []
        self.notes: list[str] = []
        """What was assumed or left out. Complete when all rows have been read."""
        self.late_columns: set[int] = set()
        """Columns that the first rows, or some of the files, do not have at all. Their cells are None there."""

    @property
    @abstractmethod
    def share_read(self) -> float:
        """How much has been read, from 0 to 1."""

    def locate(self, number: int) -> str:
        """Return where the row with this number is, to follow `row_name` in a message."""
        return str(number)

    @abstractmethod
    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        """Yield the rows from the first on, with two or more columns. Empty rows are left out. Raises UnreadableTable."""

    def batches(self, columns: Sequence[int]) -> Iterator[Batch]:
        """Yield the same as `rows`, by columns. Raises UnreadableTable."""
        return gathered(self.rows(columns), len(columns), self.notes)

    def sample(self, columns: Sequence[int]) -> list[Sequence[Any]]:
        """Return the values of the first rows that are well-formed."""
        return [values for _, values in islice(self.rows(columns), SAMPLE) if not isinstance(values, str)]


def column_keys(names: Sequence[object]) -> list[tuple[str, int]]:
    """Return what identifies each column among the headers of several files: its name without case, spaces and signs, and how
    many columns before it have that name."""
    seen: Counter[str] = Counter()
    keys = []
    for name in names:
        plain = "" if name is None else re.sub(r"[\W_]", "", str(name).casefold())
        keys.append((plain, seen[plain]))
        seen[plain] += 1
    return keys
