"""Time and size limits of the BFT core. Limits marked (*) must be the same at all members, because votes depend on them.

In each *round*, one member, the leader, may propose a *block*. The block puts *batches* of client commands in order.
"""

from dataclasses import dataclass
from typing import Final

from consensus.patience import LONGEST_US

MAX_PAYLOAD_BYTES: Final = (4 << 20) + 4096
"""The default of `Timing.batch_bytes`. `Seat.check` sets the same limit for plugins."""
SLOW_US: Final = 8_000
"""The default of `Timing.slow`."""


class SafetyViolation(AssertionError):
    """The core was about to break one of its own invariants, so the process stops. During recovery it means that the journal
    contradicts itself. It is here because this module stays interpreted: mypyc cannot compile a subclass of AssertionError."""


@dataclass(slots=True, frozen=True)
class Timing:
    """Times in microseconds, sizes in bytes."""

    round: int = 300_000
    """How long a leader may take while there are batches to order. Then the members give up the round."""
    idle: int = 150_000
    """How long a leader waits before it proposes an empty block, when everything is committed."""
    backoff_most: int = 5_000_000
    """Longest duration of a round. Each round given up since the last commit doubles the duration."""
    resend: int = 200_000
    """After this time, unanswered requests are repeated, and the messages of a round that has not ended are resent."""
    linger: int = 0
    """A vote that only the next leader needs goes to the other members after this time, if they still need it then (`voter`).
    0: all members get every vote at once."""
    deferred_bytes: int = 0
    """Batches of up to this many bytes together get no disk write of their own, but share that of the next block or vote."""
    stall: int = 1_000_000
    """The disk counts as stalled if it has work, and finishes no write for this long."""
    mark_heights: int = 32
    """(*) Number of blocks from one mark to the next, if there were entries in between. A mark is a log entry at which all
    replicas compare their states."""
    snapshot_bytes: int = 8 << 20
    """(*) Bytes of blocks and batches after which a CHECKPOINT follows: a mark at which all replicas also take a snapshot. Blocks
    contain only the digests of their batches, so both are counted."""
    idle_heights: int = 4096
    """(*) Number of blocks without a mark after which a CHECKPOINT follows, so that the blocks of an idle chain can be deleted,
    too."""
    block_bytes: int = 2 << 20
    """(*) Maximum total bytes of the batches of a block, if it has several. If it has only one, `batch_bytes` is the limit."""
    batch_bytes: int = MAX_PAYLOAD_BYTES
    """(*) Maximum bytes of a batch. A command may have up to 4 MiB, and its signature and sequence number need some more."""
    turns: int = 16
    """(*) The list of the members that lead rounds in turn is computed again after this many blocks, and at once if a round was
    given up. The schedule that follows the power domains (`rotation`) does not use it."""
    exile: int = 64
    """(*) If a round is given up, its leader leads no more rounds for this many blocks. If a member's votes have been missing for
    this many blocks, it leads no rounds until it votes again. With power domains, this is only the shortest such time, and
    missing votes alone cost no turn (`rotation`)."""
    switch_height: int = 1
    """A member whose committee names power domains asks for their schedule from this height on (`switch`). With 1, a new cluster
    begins with it. Simulations set more, to switch a cluster while it runs."""
    probation_height: int = 1
    """A member asks for the switch to probation (`switch`) from this height on. 0: never, as in a saved plan that does not
    name it. Only simulations change it."""
    probation_from_start: int = 0
    """(*) If it is not 0, a chain whose first block has the power domains has probation from that block on, without consents. It
    has no effect on a chain that has begun already."""
    on_demand_height: int = 0
    """A member consents that a block of this height or a later one switches to blocks and checkpoints on demand (`demand`). 0:
    never, as in a saved plan that does not name it. Real nodes have 1."""
    rest: int = 20_000_000
    """After that switch, how long a leader waits before it proposes an empty block while all is quiet (`demand.rest`). The chain
    never rests unless this is longer than `idle`."""
    served_bytes: int = 8 << 20
    """Bytes of blocks and batches that a peer gets within the time `resend`. Further requests are ignored during that time."""
    author_bytes: int = 32 << 20
    """Maximum bytes of one member's batches that wait to be ordered. Further batches are dropped, and their author resends
    them."""
    pause: int = 40_000
    """Longest time for which a leader collects batches while writes overlap (`pacing`). It never takes more than a quarter of
    `round`. 0: leaders propose as soon as they can."""
    probe: int = 150_000
    """Time between the probes with which members compare each other (`health`). 0: this member sends none."""
    slow: int = SLOW_US
    """A member gives up its turns if it responds twice as slowly as a quorum, and at least this much later. 0: it keeps them."""
    longest: int = LONGEST_US
    """While the whole cluster is slow, `round`, `backoff_most`, `resend` and `stall` grow up to this (`waits`). They stay fixed
    if this is 0, or if `probe` is, because the probes measure the cluster."""

    @property
    def margin(self) -> int:
        """The least delay for which a member is called slow. Alarms need one even if `slow` is 0."""
        return self.slow or SLOW_US
