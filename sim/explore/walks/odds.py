"""How likely each kind of trouble is in one walk."""

from dataclasses import dataclass
from random import Random

from sim.virtual.determinism.streams import pick


@dataclass(slots=True, frozen=True, kw_only=True)
class Odds:
    """The probabilities of one walk. Each walk has only some kinds of trouble, because one kind often hides another."""

    reorder: float
    """That the next event is not the oldest pending one."""
    loss: float
    duplicate: float
    old_message: float
    """For each step: that a lost or delivered message arrives now."""
    old_message_after_change: float
    """The same, for a node that has just changed its role or term, or has restarted."""
    early: float
    """For each step: that a timer or a client does not wait for the pending events."""
    partition: float
    """For each step: that the partition changes."""
    partition_after_change: float
    """The same, when a node has just begun to lead or has changed its log."""
    partition_after_commit: float
    partition_when_idle: float
    """The same, when the larger side has a leader and nothing to do."""
    other_quorum: float
    """That a new leader goes on with other nodes than those that have elected it."""
    restart: float
    restart_after_promise: float
    """That a node restarts once it has told another of a new term, vote or entry."""
    restart_of_voters: float
    """That the nodes that have just elected a leader restart, before they hear from it."""
    slow_disk: float
    """That a disk finishes no write until the partition or the leader changes."""
    suspicion: float
    """That a timer expires at a node that can reach a leader."""
    smaller_side: float
    """That a timer expires on the smaller side of the partition, which must get nowhere."""
    fair_timer: float
    """That the earliest timer expires among nodes without a leader. In some protocols, several must suspect it at one time."""
    propose: float
    burst: float
    read: float
    snapshot: float
    transfer: float
    """That a snapshot on its way arrives now. If this is low, the log often overtakes it."""
    resign: float
    members: float
    change_after_election: float
    hasty_change: float
    """That such a change comes before the leader has committed anything in its term."""
    coup: float
    """That a leader with nothing to do is replaced behind its back (`sim.explore.walks.coup`)."""
    straggler: float
    """That a leader with nothing to do leaves a node far behind (`sim.explore.walks.straggler`)."""
    move: float
    """That an operator asks a leader to hand over."""
    restart_after_snapshot: float
    """That a node restarts when it has taken or installed a snapshot."""
    blackout: float
    """That a risky moment is followed by the test of `sim.virtual.walks.survival`."""


def draw_odds(rng: Random) -> Odds:
    return Odds(
        reorder=pick(rng, (0.0, 0.3, 1.0)),
        loss=pick(rng, (0.0, 0.0, 0.0, 0.05, 0.2)),
        duplicate=pick(rng, (0.0, 0.0, 0.3)),
        old_message=pick(rng, (0.0, 0.02, 0.1)),
        old_message_after_change=pick(rng, (0.0, 0.2, 0.6)),
        early=pick(rng, (0.005, 0.01, 0.04, 0.15)),
        partition=pick(rng, (0.0, 0.005, 0.02, 0.05)),
        partition_after_change=pick(rng, (0.0, 0.05, 0.2, 0.4)),
        partition_after_commit=pick(rng, (0.1, 0.4, 0.8)),
        partition_when_idle=pick(rng, (0.05, 0.15, 0.4)),
        other_quorum=pick(rng, (0.0, 0.2, 0.7)),
        restart=pick(rng, (0.0, 0.0, 0.01)),
        restart_after_promise=pick(rng, (0.0, 0.0, 0.05, 0.2)),
        restart_of_voters=pick(rng, (0.0, 0.1, 0.4)),
        slow_disk=pick(rng, (0.0, 0.0, 0.4)),
        suspicion=pick(rng, (0.03, 0.15, 0.4)),
        smaller_side=pick(rng, (0.0, 0.0, 0.4)),
        fair_timer=pick(rng, (0.0, 0.7, 1.0)),
        propose=pick(rng, (0.25, 0.45, 0.7)),
        burst=pick(rng, (0.0, 0.0, 0.0, 0.3)),
        read=pick(rng, (0.0, 0.0, 0.2)),
        snapshot=pick(rng, (0.0, 0.0, 0.3)),
        transfer=pick(rng, (0.03, 0.5)),
        resign=pick(rng, (0.0, 0.0, 0.0, 0.05)),
        members=pick(rng, (0.0, 0.3)),
        change_after_election=pick(rng, (0.2, 0.8)),
        hasty_change=pick(rng, (0.1, 0.9)),
        coup=pick(rng, (0.0, 0.0, 0.0, 0.2)),
        straggler=pick(rng, (0.0, 0.0, 0.0, 0.2)),
        move=pick(rng, (0.0, 0.0, 0.0, 0.2)),
        restart_after_snapshot=pick(rng, (0.0, 0.2, 0.5)),
        blackout=pick(rng, (0.1, 0.4)),
    )
