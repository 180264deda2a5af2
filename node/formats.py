"""Refuses stored data that a later release has written. docs/reference/formats.md lists the formats and their versions."""

import reprlib
from typing import Any

from consensus.formats import NewerFormat, newer

__all__ = ["NewerFormat", "check_version", "newer", "take_version"]


def check_version(what: str, found: object, known: int) -> None:
    """Raises NewerFormat if `found` is above `known`, and ValueError if it is no version at all."""
    if type(found) is not int or found < 1:
        raise ValueError(f"{what} has the format version {reprlib.repr(found)}, which is not a positive integer")
    if found > known:
        raise NewerFormat(newer(what, found, known))


def take_version(what: str, values: dict[str, Any], known: int) -> None:
    """Remove the optional key `format` from the content of a file that people write, and check it as `check_version` does."""
    check_version(what, values.pop("format", 1), known)
