"""What tools write where they have no id. Taken as an id, such a mark would make one user of all unknown visitors."""

import hashlib
import re
from typing import Final

MISSING: Final = frozenset(
    {"NULL", "null", "(null)", "\\N", "NA", "N/A", "n/a", "<NA>", "NaN", "nan", "NaT", "None", "nil", "undefined", "-", "?"}
)
"""How databases, R, pandas and people write that there is no value."""
_IN_ANY_CASE: Final = frozenset({
    "null", "none", "n/a", "n.a.", "undefined", "not set", "not_set", "\\\\n", "$null", "[object object]", "ᴺᵁᴸᴸ".lower(),
    "__hive_default_partition__", "system.dbnull", "-nan", "#error!", "#spill!", ".", "--", "---", "–", "—", '""', "''", "{}",
    "[]", str(-(1 << 63)),  # what NumPy makes of NaN as an integer
    *(hashlib.new(name, b"", usedforsecurity=False).hexdigest() for name in ("md5", "sha1", "sha256")),  # hashes of nothing
})  # fmt: skip
_WORDS: Final = frozenset({"unknown", "anonymous", "guest", "missing", "nil", "nan", "na", "unset", "(anonymous)"})
"""With a capital first letter, these are also names and titles."""
_BRACKETED: Final = re.compile(
    r"[(<\[](not[ _](set|provided|available)|no value|none|null|nil|n/?a|other|unknown|undefined|empty|blank|missing|guest"
    r"|(data )?deleted|removed|redacted)[)>\]]"
)
_ZEROS: Final = re.compile(r"\{?0{8}(-0{4}){3}-0{12}\}?|0{24}|0{32}")
"""The nil UUID, which phones also send if tracking is forbidden, and MongoDB's empty id."""
_SENTINELS: Final = frozenset(
    {"-1", "-999", "-9999", str(-(1 << 31)), str((1 << 31) - 1), str((1 << 32) - 1), str((1 << 63) - 1)}
)
_TOTALS: Final = frozenset({"total", "totals", "grand total", "subtotal", "sum", "summe", "gesamt", "gesamtergebnis"})


def is_missing(text: str) -> bool:
    """Whether a text stands for "no value"."""
    lower = text.lower()
    if text in MISSING or lower in _IN_ANY_CASE:
        return True
    if lower in _WORDS:
        return not text.istitle()
    if text.startswith(("(", "<", "[")):
        return _BRACKETED.fullmatch(lower) is not None
    return text.startswith(("00000000", "{")) and _ZEROS.fullmatch(text) is not None


def is_sentinel(text: str) -> bool:
    """Whether a number is one that programs write for "no value", or for a number that was too large."""
    return text in _SENTINELS


def is_nobody(text: str) -> bool:
    """Whether a text stands for a user who is not known. As the title of an item, it may be real."""
    return text.lower() in ("unknown", "anonymous", "guest")


def may_be_total(text: str) -> bool:
    """Whether a spreadsheet may have put this text in front of the sums below a table."""
    return text.casefold().rstrip(": ") in _TOTALS
