"""Asks the queries of one export, so that each answer includes every write that was acknowledged before it."""

from contextlib import suppress
from typing import Final

from node.io.client.client import Client
from node.io.client.types import BadQuery, QueryFailed, QueryResult
from node.protocol import Consistency
from node.ranking import queries

PATIENCE_MS: Final = 20_000
"""An export outlasts an election or a restart, and a page of rows gets through a slow link."""
RESCUE_AFTER_MS: Final = 3000
"""With `may_rescue`, a majority must answer within this time, which is enough for several elections."""
_NODE_PATIENCE_MS: Final = 1000


class NoMajority(Exception):
    """No node can tell whether its state is current."""


class CurrentQueries:
    """`may_rescue`: without a majority, go on with the newest state that a node has."""

    def __init__(self, client: Client, *, may_rescue: bool) -> None:
        self.may_rescue = may_rescue
        self.is_stale = False
        """Whether an answer was taken without a majority."""
        self.index = 0
        """Log index of the newest state that has answered so far. No later answer comes from an older one."""
        self._client = client

    async def ask(self, query: bytes) -> bytes:
        """Return the answer. Raises NoMajority, and QueryFailed."""
        answer = None if self.is_stale else await self._ask_majority(query)
        if answer is None:
            answer = await self._client.query(query, Consistency.ANY, patience_ms=PATIENCE_MS, min_index=self.index)
        self.index = max(self.index, answer.index)
        return answer.result

    async def _ask_majority(self, query: bytes) -> QueryResult | None:
        """Returns None if the rescue begins instead."""
        patience_ms = RESCUE_AFTER_MS if self.may_rescue else PATIENCE_MS
        try:
            return await self._client.query(query, Consistency.LINEARIZABLE, patience_ms=patience_ms, min_index=self.index)
        except BadQuery:
            raise
        except QueryFailed as error:
            if not self.may_rescue:
                raise NoMajority(str(error)) from None
        self.is_stale = True
        await self._find_newest_state()
        return None

    async def _find_newest_state(self) -> None:
        """The nearest node may lag far behind another one that has survived."""
        for node in self._client.members:
            with suppress(QueryFailed):
                answer = await self._client.query(
                    queries.stats(), Consistency.ANY, prefer=node, hedge_ms=None, patience_ms=_NODE_PATIENCE_MS
                )
                self.index = max(self.index, answer.index)
