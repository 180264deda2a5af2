"""Asks the model whether it knows the rows of a table. That is the only sign of an import of release 0.8.0 whose table has
changed since, or is now read in another way (`unrecorded.py`)."""

from functools import partial
from typing import Final

from node.admin.interactions.rows import CHUNK, Rows
from node.admin.model.importing import retried
from node.io.client.client import Client
from node.protocol import Consistency
from node.ranking import queries
from node.ranking.commands import LIVE
from node.ranking.ids import Id

ASKED_PAIRS: Final = 40
_FEWEST_PAIRS: Final = 20
"""The few purchases of a small shop's day may all be repeats."""
_SEEN_SHARE: Final = 0.8
"""Some users have been forgotten since, and some items deleted."""


async def has_seen_oldest(client: Client, rows: Rows) -> bool:
    """Return whether the users of the table's oldest rows have nearly all had those items. Raises ImportStopped."""
    pairs = list(dict.fromkeys((user, item) for user, item, value in rows.first(CHUNK) if value > 0))
    if len(pairs) < _FEWEST_PAIRS:
        return False
    # The first quarter is still old if the table has grown a lot.
    oldest = pairs[: max(ASKED_PAIRS, len(pairs) // 4)]
    asked = oldest[:: max(1, len(oldest) // ASKED_PAIRS)]
    return sum([await _has_seen(client, user, item) for user, item in asked]) >= _SEEN_SHARE * len(asked)


async def _has_seen(client: Client, user: Id, item: Id) -> bool:
    async def is_ranked(*, exclude_seen: bool) -> bool:
        query = queries.rank(user, 1, [item], exclude_seen=exclude_seen, version=LIVE, fallback=False)
        answer = await retried(partial(client.query, query, Consistency.LINEARIZABLE))
        return bool(queries.decode_ranking(answer.result).items)

    return not await is_ranked(exclude_seen=True) and await is_ranked(exclude_seen=False)
