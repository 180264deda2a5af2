"""Importing this module plants a bug in Raft: an entry counts as committed when one node less than a majority has it (against
section 5.3 of the paper)."""

from collections.abc import Sequence

from consensus import quorum


def _reached_by_too_few(values: Sequence[int]) -> int:
    return sorted(values)[(len(values) - 1) // 2 + 1]


quorum.reached_by_majority = _reached_by_too_few
