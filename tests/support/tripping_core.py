"""Importing this module plants a bug in Raft: a core raises an exception when it receives a vote request."""

from typing import Any

from consensus.raft.election import Election


def _trip(self: Election, sender: str, message: Any) -> None:
    raise ZeroDivisionError(f"{sender} asked")


Election.why_refuse_vote = _trip  # type: ignore[method-assign]
