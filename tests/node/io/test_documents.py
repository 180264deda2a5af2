"""Tests of the reader for JSON files of users."""

from __future__ import annotations

import pytest

from node.io.documents import MAX_DEPTH, parse_json


@pytest.mark.parametrize("innermost", ["", "7"])
def test_json_may_have_exactly_the_documented_number_of_levels(innermost: str) -> None:
    parse_json("[" * MAX_DEPTH + innermost + "]" * MAX_DEPTH)
    with pytest.raises(ValueError, match=f"more than {MAX_DEPTH} deep"):
        parse_json("[" * (MAX_DEPTH + 1) + innermost + "]" * (MAX_DEPTH + 1))
