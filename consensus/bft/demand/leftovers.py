"""Deletes the batches that a node would otherwise keep for ever. They contain the ids of users, who may ask to be forgotten.

A batch leaves its queue when it is ordered, and a member sees to that in its own turn. But a node that does not lead may hold
a batch that no leader has: its author has failed while sending it, or it came late and is part of a state that this node has
fetched. An author that still wants a batch ordered sends it again.
"""

from typing import Final

from consensus.bft.storage.ledger import Ledger

KEPT_US: Final = 5_000_000
"""In a quick cluster, a batch that a leader has is ordered long before this."""


def drop_leftovers(ledger: Ledger, now: int) -> None:
    """Call this after a commit, if this node does not lead and has caught up."""
    ledger.payloads.unqueue_others(arrived_before=now - ledger.waits.stretched(KEPT_US))
