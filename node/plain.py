"""Turns numpy's values into Python's, without importing numpy. They overflow and round differently, and no encoder takes them."""

import dataclasses
from typing import Any


def plain(value: Any) -> Any:
    """Returns the value with Python's numbers and lists in place of numpy's numbers and arrays, and of pandas' columns, also
    inside lists, tuples and dicts. Everything else stays as it is."""
    kind = type(value)
    if value is None or kind in (int, float, str, bool):
        return value
    if kind in (list, tuple):
        return kind(plain(item) for item in value)
    if isinstance(value, dict):
        return {plain(key): plain(item) for key, item in value.items()}
    if kind.__module__.partition(".")[0] not in ("numpy", "pandas") or not hasattr(value, "tolist"):
        return value
    if getattr(value, "ndim", 0):
        return [plain(item) for item in value]
    if value.dtype.kind in "mM":
        return value  # a time would become a number without its unit
    # By way of the text, a float32 of 0.1 stays 0.1 and does not become 0.10000000149.
    return float(str(value)) if value.dtype.kind == "f" else value.tolist()


def make_fields_plain(instance: Any) -> None:
    """Apply `plain` to the fields of a new dataclass, which may be frozen. A field whose default is a tuple gets a tuple."""
    for field in dataclasses.fields(instance):
        given = getattr(instance, field.name)
        if given is not field.default:
            value = plain(given)
            is_array = type(value) is list and type(given) is not list
            object.__setattr__(instance, field.name, tuple(value) if is_array and type(field.default) is tuple else value)
