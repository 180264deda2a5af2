"""Lists the records and the counts of imports, a page at a time."""

from typing import Any, Final

import msgpack

from node.ranking.model.state import State
from node.ranking.queries import ImportListing, QueryKind, source_key

RECORDS_A_PAGE: Final = 128
"""So many records have at most 270 kB."""
COUNTS_A_PAGE: Final = 2048
"""Models 1 and 2 have fewer sources than this, so theirs are all on the first page."""


def encode_listing(state: State, wanted: ImportListing) -> bytes:
    """Return the answer to IMPORT_RECORDS or IMPORT_COUNTS."""
    page = _records if wanted.kind == QueryKind.IMPORT_RECORDS else _counts
    answer: bytes = msgpack.packb(page(state, wanted.first))
    return answer


def _records(state: State, first: int) -> tuple[int, list[Any]]:
    records = state.import_records
    if records is None:
        return 0, []
    return len(records), records.between(first, first + RECORDS_A_PAGE)


def _counts(state: State, first: int) -> tuple[int, list[Any]]:
    early = [(source_key(source), count) for source, count in list(state.imports.items())[first:]]
    start = max(0, first - len(state.imports))
    later = state.import_counts.between(start, start + COUNTS_A_PAGE - len(early))
    return len(state.imports) + len(state.import_counts), early + later
