"""How long a member waits for things. The configured times suit a quick cluster, and grow together while it is slow as a whole.

They all follow one measurement: the time in which the quickest quorum answers this member's probes (`health`), which is a round
trip and a disk write, or the time that a long batch needs to reach that quorum (`trials`), if that is longer. A round may take
`RESPONSES_A_ROUND` times as long. The other times keep their proportion to the round.

Byzantine members cannot keep a time-out long. As long as no more members have failed or lie than the committee tolerates, the
honest ones that are left are a quorum. The quickest quorum is no slower than that one, so the time-outs never exceed what honest
members need.

- Late replies, and false claims about a disk, only move a liar out of the quickest quorum.
- The length of rounds is not measured. So a leader that proposes just before the time-out does not raise it.
- A round that is given up stretches nothing here. It doubles the next one only until the next commit (`pacemaker`).
- Quick replies can keep the time-outs at what the quicker of the honest members need, and never below the configured ones. If
  the liar then withholds its votes, and the others are too slow for that, the doubling still ends the rounds.
- A liar can send as many writes as a client can. If that makes the honest members slow, they do need the time.
- A liar that sends a long batch slowly only causes a trial, in which each member measures its own links to the quickest quorum.
  At most, the time-outs become what they would be if a client had given that batch to an honest member. Bytes that are still
  arriving hold no round open.

If a dark domain leaves only a bare quorum, each of its members sets the time-outs, which is right if it is honest and slow. A
liar among them is one fault too many, and could as well stop the cluster by silence. It can stretch the time-outs up to
`Timing.longest`, without harm to safety. They are back as soon as the domain has returned.
"""

from collections.abc import Iterable
from typing import Final

from consensus.bft.timing import Timing
from consensus.core import NodeId
from consensus.patience import Patience

RESPONSES_A_ROUND: Final = 3
"""The leader writes and sends its block, and the members write and send their votes. The third is for a member that must first
fetch a batch, or that has entered the round before its leader."""
ANSWERS_PROBES_US: Final = 600_000_000
"""A peer that has answered a probe is expected to do so again for this long, which is more than any queue takes. After that, it
counts as a member that answers none."""


class Waits:
    """See the module docstring. Times in microseconds."""

    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.round = timing.round
        """How long a leader may take at present, if no round was given up since the last commit."""
        self.resend = timing.resend
        """After how long a request or a message is first repeated at present."""
        self.stall = timing.stall
        """After how long a write counts as stalled at present."""
        self._echoes: dict[NodeId, tuple[int, int]] = {}
        """Peer -> (when the latest probe that it has answered was sent, until when this node waits for the next answer)."""
        self._patience = Patience(timing.round, timing.longest)
        self._quorum_heard_at = 0

    def measured(self, response_time: int, now: int) -> None:
        """Note the time in which the quickest quorum responds; 0 if no quorum does."""
        if response_time:
            self._quorum_heard_at = now
        elif now - self._quorum_heard_at < self.timing.longest:
            return  # the replies may be waiting behind a backlog, and without a quorum no shorter time-out could end a round
        self._patience.measured(RESPONSES_A_ROUND * response_time, now)
        self.round = self._patience.timeout
        self.resend = self.stretched(self.timing.resend)
        self.stall = self.stretched(self.timing.stall)

    def stretched(self, configured: int) -> int:
        """Return what a time that suits a quick cluster should be at present."""
        in_proportion = configured * self.round // self.timing.round
        return max(configured, min(in_proportion, self.timing.longest))

    def start(self, peers: Iterable[NodeId], now: int) -> None:
        """Note that this node begins to send probes. A faulty member may answer none, so it does not wait long at first."""
        self._echoes = dict.fromkeys(peers, (now, now + self.timing.longest))

    def echoed(self, peer: NodeId, sent_at: int, now: int) -> None:
        """Note that a peer has answered the probe that was sent at `sent_at`."""
        self._echoes[peer] = (sent_at, now + ANSWERS_PROBES_US)

    def is_under_way(self, peer: NodeId, sent_at: int, now: int) -> bool:
        """Whether a message that was sent to a peer, or the answer to it, may still be waiting in the queue of a link. A copy
        would only make that queue longer. Links keep the order of messages, so the reply to a later probe ends the doubt."""
        answered, expected_until = self._echoes.get(peer, (0, 0))
        return answered <= sent_at and now < expected_until
