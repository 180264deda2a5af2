"""Timeouts and limits of a Raft server, and the exception that stops it."""

from dataclasses import dataclass
from typing import Final

from consensus.patience import LONGEST_US

SLOW_US: Final = 8_000
"""The default of `Timing.slow`."""


class SafetyViolation(Exception):
    """Something happened that is impossible in a correct Raft cluster. The node must stop, because going on could lose data."""


@dataclass(slots=True, frozen=True)
class Timing:
    """Times are in microseconds. Raises ValueError if the values contradict each other or are out of range."""

    heartbeat: int = 50_000
    """How often a leader sends heartbeats."""
    election: int = 120_000
    """Shortest election timeout. Each timeout is drawn from [election, 2 * election)."""
    stall: int = 500_000
    """A leader steps down when a write to its own disk takes longer. Its followers would not notice, because heartbeats need no
    disk. It also steps down when its entries have waited three times as long without any commit: the disks of followers may have
    failed, too, although they answer heartbeats."""
    settle: int = 10_000_000
    """A leader hands over to a member with a higher priority only after that member has been available for this long. This keeps
    leadership from changing again and again when a member's power or network is unstable."""
    retain_bytes: int = 16 << 20
    """Bytes of entries that stay in memory although a snapshot covers them. A peer that is only a little behind then needs no
    snapshot."""
    uncommitted_bytes: int = 64 << 20
    """Proposals are refused while more than this many bytes of entries are not committed yet."""
    commit_domains: int = 1
    """An entry is committed only when a majority has it on disk, and when it is on disks in at least this many power domains. If
    the voters are in fewer domains, it must be in all of these."""
    pulse: int = 0
    """How often the voters measure their links, with probes (`consensus.raft.extensions.probes`). 0: they do not."""
    slow: int = SLOW_US
    """A leader is replaced if it takes twice as long for a write as a follower would, and at least this much longer. 0: a slow
    leader is only reported."""
    longest: int = LONGEST_US
    """While the whole cluster is slow, `election` and `stall` grow up to this (`consensus.raft.extensions.adaptive_timeouts`).
    They stay fixed if this is 0, or if `pulse` is, because the probes measure the cluster."""

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat < self.election:
            raise ValueError(
                f"heartbeat {self.heartbeat} us and election timeout {self.election} us: the heartbeat must be above 0 and "
                "below the timeout, or followers would start elections although the leader is alive"
            )
        if min(self.stall, self.uncommitted_bytes) <= 0 or min(self.retain_bytes, self.settle) < 0:
            raise ValueError(f"stall and uncommitted_bytes must be above 0, retain_bytes and settle must not be negative: {self}")
        if self.commit_domains < 1:
            raise ValueError(f"commit_domains must be at least 1, not {self.commit_domains}")
        if min(self.pulse, self.slow, self.longest) < 0:
            raise ValueError(f"pulse, slow and longest must not be negative: {self}")


class Timeouts:
    """The time-outs that one server uses at present, in microseconds. They have the values of `Timing`, unless an extension has
    stretched them."""

    __slots__ = ("election", "round_trip", "stall", "timing", "vote")

    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.election = timing.election
        """For what needs only the links, such as a heartbeat or a pre-vote."""
        self.vote = timing.election
        """For what also needs a write at the peer, such as a vote or an acknowledgement."""
        self.stall = timing.stall
        """For a write to this server's disk."""
        self.round_trip = 0
        """The round trip to a quorum, or 0 if it is not known."""
