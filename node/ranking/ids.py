"""Ids of users and items: integers or texts.

An id is stored as an integer from 0 to LARGEST_ID, or as a text. A decimal number means the same id in both forms: `"42"` is 42.
A number above LARGEST_ID is stored as text. `"042"` is not the decimal form of a number, so it is a text.

In the model's tables, an integer stands for each id: its *code*. The code of an integer id is the id itself. The code of a text
id is FIRST_TEXT + the row number of that user or item. So the compiled loops handle only integers. With the rules 3, the code of
an item also has its birth, in the bits above the row number. Codes decide between equal scores, so the older item comes first."""

from typing import Any, Final

Id = int | str

LARGEST_ID: Final = (1 << 53) - 1
"""Largest id that is stored as an integer. Up to here, integers are exact in JSON and in 64-bit floats."""
MAX_ID_BYTES: Final = 256
"""Maximum bytes of a text id in UTF-8."""
FIRST_TEXT: Final = LARGEST_ID + 1
"""Codes from here on stand for text ids."""
EXPECTED: Final = f"an integer from 0, or a text of 1 to {MAX_ID_BYTES} bytes in UTF-8 without NUL"
"""What an id must be, for error messages."""

_INTEGERS: Final = {int}
_MAX_DIGITS: Final = len(str(LARGEST_ID))


def stored(value: Any) -> Id | None:
    """Return an id in the form in which it is stored, or None if the value is not an id."""
    if type(value) is int:
        if 0 <= value <= LARGEST_ID:
            return value
        return str(value) if 0 < value < 10**MAX_ID_BYTES else None
    if type(value) is not str or not value or "\0" in value:
        return None
    if len(value) <= _MAX_DIGITS and value.isascii() and value.isdigit() and (value[0] != "0" or value == "0"):
        number = int(value)
        if number <= LARGEST_ID:
            return number
    try:
        return value if len(value) <= MAX_ID_BYTES and len(value.encode()) <= MAX_ID_BYTES else None
    except UnicodeEncodeError:  # half a surrogate pair, which JSON can express
        return None


def large_as_text(value: Any) -> Any:
    """Return a value, or a list of values, with integers of 2**64 or more as decimal text, because msgpack cannot encode them."""
    if isinstance(value, list | tuple):
        return [large_as_text(element) for element in value]
    return str(value) if type(value) is int and value >= 1 << 64 else value


def are_small_integers(values: list[Any]) -> bool:
    """Return whether all values are integers from 0 to LARGEST_ID. Such ids are already in their stored form."""
    return set(map(type, values)) == _INTEGERS and min(values) >= 0 and max(values) <= LARGEST_ID
