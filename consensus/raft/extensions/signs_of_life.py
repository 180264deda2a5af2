"""Keeps a slow disk or a long message from looking like a failure.

A follower's reply waits for its disk, and on a narrow link, heartbeats wait behind a long message. The paper's servers would take
the silence for a failure, and the election would make things worse. Here, each part of a long message counts as a heartbeat, and
a follower whose reply will be late says at once that it is `Alive`. That counts for no commit and no read round.
"""

from dataclasses import dataclass

from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes
from consensus.patience import LONGEST_US
from consensus.raft.election import Election
from consensus.raft.extensions.disk_speed import DiskSpeed
from consensus.raft.leader import LeaderState
from consensus.raft.messages import AppendEntriesReply
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import REPLICATE, SNAPSHOT, Progress
from consensus.wire import register


@register(18)
@dataclass(slots=True)
class Alive:
    """A sign of life from a follower of the leader of `term`, whose replies wait for its disk or for the end of a long message.
    It promises nothing."""

    term: int
    received: int
    """Up to which entry the leader's log has arrived, durable or not. 0 if the sender does not say."""
    is_receiving: bool
    """Whether a long message of the leader is still arriving."""


class SignsOfLife:
    """Sends a follower's signs of life, and handles them at the leader."""

    __slots__ = ("_disk_speed", "_election", "_heartbeat", "_next_sign_at", "_state", "leader_spoke_at")

    def __init__(self, state: PersistentState, election: Election, disk_speed: DiskSpeed) -> None:
        self._state = state
        self._election = election
        self._disk_speed = disk_speed
        self._heartbeat = election.timeouts.timing.heartbeat
        self._next_sign_at = 0  # when the leader is told again that its long message is arriving
        self.leader_spoke_at = -NEVER
        """When the leader's last complete message arrived. The caller sets it."""

    # -------------------------------------------------------------------------------------------- as a follower

    def on_part_of_message(self, sender: NodeId, now: int, out: Out) -> bool:
        """Returns True if the part counts as a heartbeat, and has restarted the election timer."""
        # The data may be a snapshot from a server that has stepped down meanwhile, so it cannot replace heartbeats for ever.
        if sender != self._election.leader or now - self.leader_spoke_at > LONGEST_US:
            return False
        sometimes("a part of a long message counts as a heartbeat")
        self._election.heard_leader(now)

        if now >= self._next_sign_at:
            self._next_sign_at = now + self._heartbeat
            self._send(sender, Alive(self._state.term, received=0, is_receiving=True), now, out)
        return True

    def excuse_slow_disk(self, leader: NodeId, reply: AppendEntriesReply, now: int, out: Out) -> None:
        """Send a sign of life at once if a reply to the leader is likely to wait long for the disk."""
        if self._disk_speed.is_slow_to_write(now, self._heartbeat // 2):
            sometimes("a follower sends a sign of life while its reply waits for the disk")
            received = reply.index if reply.success else 0
            self._send(leader, Alive(reply.term, received, is_receiving=False), now, out)

    def _send(self, leader: NodeId, sign: Alive, now: int, out: Out) -> None:
        # A server with a stalled disk is of no use to a quorum, so the leader should count it as failed.
        if not self._disk_speed.is_stalled(now):
            out.now.append((leader, sign))

    # ---------------------------------------------------------------------------------------------- as a leader

    def on_alive(self, leader: LeaderState, sender: NodeId, message: Alive, now: int, out: Out) -> None:
        progress = leader.progress.get(sender)
        if progress is None or message.term != self._state.term:
            return
        progress.heard = now
        if message.is_receiving:
            self._note_catching_up(leader, progress, now)
        elif progress.mode is REPLICATE:
            progress.arrived(message.received, now)
            leader.send(sender, progress, now, out)

    def on_data_from_follower(self, leader: LeaderState, sender: NodeId, now: int) -> None:
        """Note that a follower is sending bulk data, or asks for the next piece of a snapshot."""
        progress = leader.progress.get(sender)
        if progress is not None:
            progress.heard = now
            if progress.mode is SNAPSHOT:
                self._note_catching_up(leader, progress, now)

    def _note_catching_up(self, leader: LeaderState, progress: Progress, now: int) -> None:
        if progress.match_index <= self._state.commit_index:
            leader.catching_up_at = now
