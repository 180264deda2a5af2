"""Tests of whom a Raft leader asks to take over, and when."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from consensus.core import Out
from consensus.raft import Timing
from consensus.raft.handover import Backoff, Handover
from consensus.raft.membership import read_texts
from consensus.raft.messages import Ping, Succeed
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import REPLICATE, Progress

TIMING = Timing()


class Search:
    """The search of leader n1, which has priority 2. Its peers n2 and n3 always answer with the whole log, and could lead."""

    def __init__(self, priorities: Sequence[int], stage: str = "voter") -> None:
        state = PersistentState("n1", read_texts([f"n1 {stage}", "n2", "n3"]))
        state.priority = 2
        self.priorities = dict(zip(("n2", "n3"), priorities, strict=True))
        self.handover = Handover(state, TIMING, Backoff(TIMING))

    def asked(self, now: int) -> list[str]:
        """Returns the peers that are asked to take over at this time."""
        out = Out()
        peers = {name: Progress(1, now, mode=REPLICATE, priority=priority) for name, priority in self.priorities.items()}
        self.handover.tick(peers, False, now, out)
        for peer in [peer for peer, message in out.now if type(message) is Ping]:
            self.handover.answered(peer)
            self.handover.able(peer, now, out)
        return [peer for peer, message in out.now if type(message) is Succeed]


@pytest.mark.parametrize(
    ("priorities", "asked"), [((3, 4), ["n3"]), ((4, 3), ["n2"]), ((3, 3), ["n2"]), ((2, 2), []), ((1, 1), [])]
)
def test_the_first_of_the_best_peers_is_asked_once_it_has_been_better_than_the_leader_for_the_settle_time(
    priorities: tuple[int, int], asked: list[str]
) -> None:
    search = Search(priorities)
    assert search.asked(7) == []
    assert search.asked(7 + TIMING.settle - 1) == []
    assert search.asked(7 + TIMING.settle) == asked


def test_a_leader_that_will_be_removed_asks_even_a_peer_with_a_lower_priority_at_once() -> None:
    assert Search((1, 0), "old").asked(0) == ["n2"]


def test_the_request_is_repeated_for_one_election_timeout_and_then_the_leader_rests() -> None:
    search = Search((1, 0), "old")
    assert search.asked(0) == ["n2"]
    assert search.asked(TIMING.election - 1) == ["n2"]
    assert search.asked(TIMING.election) == []
    assert search.handover.successor is None
    assert search.asked(TIMING.election + TIMING.stall - 1) == []
    assert search.asked(TIMING.election + TIMING.stall) == ["n2"]
