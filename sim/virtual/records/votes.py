"""The rule that a node keeps its vote through a restart, for any protocol that shows a vote in `CoreView.voted_for`."""

from typing import Final

from consensus.core import CoreView

KEPT_PROMISES: Final = "kept promises"
"""The name of this rule in reports."""


def casts_vote(before: CoreView, after: CoreView) -> bool:
    """Whether a node has voted between two views. Some cores also put a leader that they have merely heard of into `voted_for`,
    which promises nothing."""
    if after.voted_for is None or after.voted_for == after.leader:
        return False
    return (after.term, after.voted_for) != (before.term, before.voted_for)


class Votes:
    """The votes on which other nodes may rely. It is no mistake to forget one, because a core may instead refuse all votes in
    the term in which it starts. The mistake is a second vote."""

    def __init__(self) -> None:
        self._binding: dict[tuple[str, int], str | None] = {}

    def bind(self, vote: CoreView) -> None:
        self._binding[vote.node, vote.term] = vote.voted_for

    def breach(self, vote: CoreView) -> str:
        """Returns the promise that a new vote breaks, or an empty text."""
        earlier = self._binding.get((vote.node, vote.term), vote.voted_for)
        if earlier == vote.voted_for:
            return ""
        return f"{vote.node} votes for {vote.voted_for} in term {vote.term}, although it has voted for {earlier} in that term"
