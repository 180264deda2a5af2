"""How the user wants a table of interactions to be read."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from node.admin.tables.table import Format

MAX_IDS: Final = 1 << 24
"""The highest limit on users or items that a model can have."""
OTHERS: Final = "*"
"""In options, this stands for all values or columns that the user has not named."""

type Chosen = Mapping[str, str | None]
"""Role -> the name or number of its column, as the user has given it."""
type Weights = Mapping[str, int]
"""Type, as the user has written it -> weight of its rows. 0 leaves them out. `status=void` is a value of the column `status`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    columns: Chosen = field(default_factory=dict)
    form: Format = field(default_factory=Format)
    scale: int = 1
    """Values are multiplied by this."""
    least: float | None = None
    """Rows with a lower value in the file are left out."""
    min_rating: float | None = None
    """None: it follows from the scale of the ratings."""
    weights: Weights = field(default_factory=dict)
    keep: tuple[str, ...] = ()
    """Columns that must leave out no row."""
    time_format: str | None = None
    decimal: str | None = None
    exact_ids: bool = False
    negative: bool = False
    """Whether the model takes negative values."""
    max_users: int = MAX_IDS
    max_items: int = MAX_IDS
    for_prediction: bool = False
    """The order must not give away what comes next. So rows with the same time are shuffled if the file has them in the order of
    their items."""
