"""Reads a pandas DataFrame of factors, which has one column for each id.

A frame with one row for each id looks much the same, and its column labels 0, 1, 2, ... are valid ids. Writing it would replace
the factors of the wrong users or items. So the shape and the labels are checked for signs that the frame is the wrong way round.
They only decide whether it is refused or gets a warning: the ids are never taken from the rows.
"""

import enum
import re
import warnings
from collections.abc import Sequence
from typing import Any, Final

from node.io.client.arguments import WrongWriteArgument, shown

_ID_NAME: Final = re.compile(r"user|item|sku|((user|customer|visitor|item|product|movie|article)[_ ]?)?id", re.IGNORECASE)
_FACTOR_NAME: Final = re.compile(r"bias|(f|factor|dim|emb|embedding|latent|component|pc|feature)[-_ ]?\d+", re.IGNORECASE)
_IF_ROWS_ARE_IDS: Final = "if it has one row for each id, pass frame.T"
_IF_COLUMNS_ARE_IDS: Final = 'if its columns are the ids, pass frame.to_dict("list")'


class _Labels(enum.IntEnum):
    """How much the labels of an axis look like those of factors."""

    OTHER = 0
    POSITIONS = 1
    """0, 1, 2, ..., which pandas gives to an axis without labels."""
    FACTOR_NAMES = 2


def is_frame(given: Any) -> bool:
    """Return whether this is a DataFrame of pandas, or of a library with the same interface."""
    return getattr(given, "ndim", None) == 2 and all(hasattr(given, name) for name in ("items", "index", "columns"))


def factors_by_id(frame: Any, factors: int) -> dict[Any, Any]:
    """Return the columns of a frame by their labels. `factors`: how many numbers the model has for an id. Warns if the ids may
    just as well be in the rows, and raises WrongWriteArgument if they evidently are."""
    columns = dict(frame.items())
    if not columns:
        return columns
    height, width = frame.shape
    rule = f"set_factors takes a DataFrame with one column for each id, and this one has the shape {height} x {width}"
    if height > factors:
        raise WrongWriteArgument(f"{rule}, but the model has room for {factors} in a column; {_IF_ROWS_ARE_IDS}")
    if _is_id_name(frame.columns.name):
        return columns
    for label, column in columns.items():
        if _is_id_name(label) and not any(isinstance(cell, float) for cell in column):
            advice = f"if that column holds the ids, pass frame.set_index({label!r}).T"
            raise WrongWriteArgument(f"{rule} and a column {label!r}; {advice}; {_IF_COLUMNS_ARE_IDS}")
    if width > factors:  # a row is too long to be the factors of an id
        return columns

    of_rows, of_columns = _kind_of(list(frame.index)), _kind_of(list(frame.columns))
    only_rows_are_full, only_columns_are_full = height < width == factors, width < height == factors
    advice = f"{_IF_ROWS_ARE_IDS}; {_IF_COLUMNS_ARE_IDS}"
    if _is_id_name(frame.index.name) or (only_rows_are_full and of_rows == _Labels.OTHER < of_columns):
        raise WrongWriteArgument(f"{rule}, with what look like ids in its index: {shown(list(frame.index))}; {advice}")
    if only_rows_are_full:
        is_clear = of_rows == _Labels.FACTOR_NAMES > of_columns
    else:
        is_clear = of_rows > of_columns or (of_rows == of_columns and only_columns_are_full)
    if not is_clear:
        # The level is that of the caller of `set_factors`.
        warnings.warn(f"{rule}, which fits both ways. The ids are taken to be {shown(list(columns))}; {advice}", stacklevel=3)
    return columns


def _is_id_name(name: Any) -> bool:
    return isinstance(name, str) and _ID_NAME.fullmatch(name) is not None


def _kind_of(labels: Sequence[Any]) -> _Labels:
    texts = [str(label) for label in labels]  # after a trip through CSV, positions are texts
    if texts == [str(place) for place in range(len(texts))]:
        return _Labels.POSITIONS
    return _Labels.FACTOR_NAMES if all(map(_FACTOR_NAME.fullmatch, texts)) else _Labels.OTHER
