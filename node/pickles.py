"""Lets the pickles of earlier releases load, although their classes have got more fields since."""

import dataclasses
from collections.abc import Sequence
from typing import Any

from consensus.formats import NewerFormat


def loads_old_pickles[T](cls: type[T]) -> type[T]:
    """Decorate a frozen dataclass with slots. Its pickle has only the values of the fields, in their order, and Python would
    leave later fields unset. So a new field must come last, and its default must mean what the class meant without it."""
    setattr(cls, "__setstate__", _set_fields)  # noqa: B010 (type checkers refuse an assignment to a method)
    return cls


def _set_fields(self: Any, values: Sequence[object]) -> None:
    fields = dataclasses.fields(self)
    if len(values) > len(fields):
        raise NewerFormat(f"a later release has pickled this {type(self).__name__}; load it with that release")
    for field, value in zip(fields, values, strict=False):
        object.__setattr__(self, field.name, value)
    for field in fields[len(values) :]:
        default = field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
        object.__setattr__(self, field.name, default)
