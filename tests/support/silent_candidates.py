"""Importing this module plants a bug in Raft: no node ever asks for votes, so there is no leader and no progress."""

from typing import Any

from consensus.raft.election import Election


def _wait(self: Election, also_ask: Any, now: int, out: Any) -> bool:
    self.reset(now)
    return False


Election.campaign = _wait  # type: ignore[method-assign]
