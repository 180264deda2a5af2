"""Encodes and decodes rows of the model's tables, as in the answer to a ROWS query (`node.ranking.queries`)."""

from dataclasses import dataclass
from typing import Any, Final

import msgpack
import numpy as np

from node.machine import QueryError
from node.ranking.arithmetic.layout import Int32s, Int64s
from node.ranking.commands import show
from node.ranking.ids import MAX_ID_BYTES, Id
from node.ranking.model import recent
from node.ranking.model.state import NEWEST, State
from node.ranking.model.versions import Version
from node.ranking.settings import ModelSettings
from node.ranking.tables.slots import Texts

ANSWER_BYTES: Final = 256 << 10
"""An answer has about this many bytes, so that it does not delay the node's other work."""
TABLES: Final = ("users", "items")
_DENSE: Final = 4
"""If more than a quarter of some consecutive rows is wanted, it is quicker to decode the texts of all than to look for each."""


@dataclass(slots=True)
class TableRows:
    """Some rows of a table, in the order in which users or items became known. With the rules 3, a new one may take the place of
    one that was removed.

    `vectors`, `history` and `biases` are those of the requested version of the model, in Q16: 65536 means 1.0. Titles and counts
    are not part of a version; they are the node's current ones."""

    total: int
    """Number of rows in the whole table."""
    ids: list[Id]
    vectors: Int32s
    """One row of factors for each id."""
    counts: Int64s
    """Users: number of interactions. Items: the sum of the values of all interactions."""
    titles: list[str]
    """Titles of items. Empty for users, for whom the next two fields are None."""
    history: Int32s | None
    """For each item, the factors that it adds to the vector of a user who has it in the history."""
    biases: Int32s | None
    next: int | None = None
    """The row to ask for next; the table ends if this is `total`. Deleted rows count in both, but are not returned. This and the
    following fields are None unless the query asked for details, and the following ones also for users."""
    recent: Int64s | None = None
    """For each item, its recent popularity in this version, in Q16: decayed, and bounded for each user. Zero in model 1."""
    hidden: list[bool] | None = None


def encode_rows(state: State, version: Version, table: str, first: int, details: bool = False) -> bytes:
    """Return as many rows of a table as fit into an answer, from row `first` on. There are none if `first` is the number of rows.
    Raises QueryError if there is no such table, or if `first` is negative or greater than the number of rows."""
    if table not in TABLES:
        raise QueryError(f"there is no table {show(table)}; there are: {', '.join(TABLES)}")
    of_users = table == "users"
    codes = (state.user_ids if of_users else state.item_ids)[: version.rows(table)]
    # Without details, a client continues at `first` + the number of rows that it got. So removed rows must not count.
    remaining = None
    if not details and state.model > 1:
        remaining = np.flatnonzero(state.belong_to(version, table, 0, len(codes)))
    total = len(codes if remaining is None else remaining)
    # The table may have shrunk since the client's last page, which must end the export without an error. It can never have had
    # more rows than there were births.
    if state.rules >= 3 and total < first <= state.extra[NEWEST[table]]:
        total = first
    if not 0 <= first <= total:
        raise QueryError(f"table {table} has {total} rows; there is no row {first}")
    stop = min(total, first + ANSWER_BYTES // (state.user_bytes if of_users else state.item_bytes))
    if remaining is None:
        slots = first + np.flatnonzero(state.belong_to(version, table, first, min(stop, len(codes))))
    else:
        slots = remaining[first:stop]
    texts = state.user_texts if of_users else state.item_texts
    found = zip(codes[slots].tolist(), _texts_at(texts, slots), strict=True)
    ids = [text or code for code, text in found]
    counts = (state.total if of_users else state.popularity)[slots]
    own: tuple[Any, ...] = ([], None, None)
    if not of_users:
        own = (_texts_at(state.titles, slots), _packed(version.history[slots]), _packed(version.biases[slots]))
    if details:
        own += (stop,) if of_users else (stop, *_item_details(state, version, slots))
    answer: bytes = msgpack.packb((total, ids, _packed(version.some(table, slots)[slots]), _packed(counts), *own))
    return answer


def encode_hidden_ids(state: State, stop: int | None) -> bytes:
    """Return the answer to HIDDEN_IDS. The pages go from the end of the list to its beginning. When an id leaves the list, the
    last one takes its row, so no id can move from the pages that a client has yet to read to those that it has read."""
    rows = state.hidden_ids.rows
    stop = rows if stop is None else min(stop, rows)
    start = max(stop - max(ANSWER_BYTES // MAX_ID_BYTES, 1), 0)
    answer: bytes = msgpack.packb((state.hidden_ids.between(start, stop), start))
    return answer


def _item_details(state: State, version: Version, slots: Int64s) -> tuple[bytes, list[bool]]:
    if not isinstance(state.settings, ModelSettings):
        return bytes(8 * len(slots)), [False] * len(slots)
    return _packed(recent.votes(version, state.settings_of(version), slots)), (state.hidden[slots] != 0).tolist()


def _texts_at(texts: Texts, slots: Int64s) -> list[str]:
    """Return the texts of some ascending slots."""
    rows = slots.tolist()
    if not rows or rows[-1] - rows[0] >= _DENSE * len(rows):
        return [texts[row] for row in rows]
    first = rows[0]
    stretch = texts.between(first, rows[-1] + 1)
    return stretch if len(stretch) == len(rows) else [stretch[row - first] for row in rows]


def decode_rows(answer: bytes) -> TableRows:
    """Decode the answer to a ROWS query."""
    total, ids, vectors, counts, titles, history, biases, *details = msgpack.unpackb(answer)
    following, votes, hidden = (*details, None, None, None)[:3]
    factors = (len(ids), -1) if ids else (0, 0)
    return TableRows(
        total,
        ids,
        np.frombuffer(vectors, "<i4").reshape(factors),
        np.frombuffer(counts, "<i8"),
        titles,
        None if history is None else np.frombuffer(history, "<i4").reshape(factors),
        None if biases is None else np.frombuffer(biases, "<i4"),
        following,
        None if votes is None else np.frombuffer(votes, "<i8"),
        hidden,
    )


def _packed(array: Any) -> bytes:
    """Return the bytes of an array in little-endian order."""
    raw: bytes = array.astype(array.dtype.newbyteorder("<"), copy=False).tobytes()
    return raw
