"""Tests with plans of simulated runs that once failed and must pass now. Each file's name says what happened. The test that
mentions a file explains the cause."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from itertools import permutations
from pathlib import Path

import pytest

from consensus.bft.pacemaker import Pacemaker
from consensus.bft.storage.payload import Payloads
from consensus.bft.storage.tree import Tree, TreeBlock
from consensus.raft import reads
from consensus.raft.extensions.disk_rollback import Announcements
from consensus.raft.extensions.step_down import StepDown
from sim.faults.fault import Fault
from sim.virtual import plan
from sim.virtual.context import ActiveFault
from sim.virtual.oracles.raft_evidence import AnnouncedCommits
from sim.virtual.records.result import LIVENESS, OK, RunResult
from sim.virtual.world import observed

# bft-snapshots-that-nobody-else-has-signed: nodes kept only their two newest snapshots, and no node had the one that a quorum had
# signed. tests/node/replica/test_snapshots.py tests that it is kept. Since clients ask for one entry at a time, this plan
# passes even if that snapshot is not kept. half-cut-leader-with-a-dead-voter: a leader that could commit nothing kept its place.
# A test below sets up the same situation. a-short-session-*: sessions live for 1.2 s, clients act once a second, and two of five
# nodes are dark. A client opened a new session only in its next turn and wrote in the turn after that. If it had asked a dark
# node first, the session had expired by then. Any change of the messages can hide this; tests/sim/virtual/test_world.py tests the
# cause. candidacy-and-the-end-of-its-log-in-one-sync: clients now open sessions with more patience, so this plan passes even
# without the oracle's rule for which it was kept. No seed that needs the rule is known yet.
# a-diverged-node-leads-after-the-repair: a node whose memory had failed became the leader when all faults were over. Clients
# ignore its answers. It had written over the wrong values, so the nodes found no difference. The simulator took that for a
# standstill. a-damaged-snapshot-and-an-idle-cluster: n2 needed the leader's snapshot, which was damaged. The leader took the next
# one only when its log had grown enough, which never happened without new writes. a-late-reply-of-a-node-with-wrong-memory: n5
# replied while its state was wrong. The reply was delayed until n5 had repaired its state, so the client no longer ignored it,
# and the run failed although the nodes were correct. a-full-disk-and-a-greedy-reservation: disks were almost full for good. The
# reservation for the next snapshot took all that was free, so the journal had no space left, and two nodes never caught up.
# a-short-settle-and-a-successor-with-slow-links: the pause after a failed handover grew only up to `settle`. Three nodes on
# battery power took turns in asking a node that could not win, and the elections never ended.
# an-older-disk-of-a-member-that-is-added-again: the leader had forgotten a removed member and its acknowledgements. The oracle
# still expected an alarm. an-older-disk-that-is-also-damaged: the node knew that it had lost entries, so the leader did not
# remind it. But it had acknowledged more than its older journal said, and would have voted for a candidate without them.
# bft-a-session-is-evicted-before-it-is-confirmed: the real client repeated its request forever, and nobody answered the copies.
# bft-a-twin-evicts-an-unconfirmed-session: the simulated client had the same fault.
# bft-a-former-liar-rejoins-late: the others ignored its nonce for ten seconds, as they should. The check allowed only six.
# bft-a-liar-alters-the-first-command: a Byzantine joiner changed a bit of it in its own batch. Nodes accept any well-formed first
# command, and ignore it once the log has begun. The oracle allowed only the true one.
# bft-a-member-fetches-deleted-snapshots: checkpoints came so often that the others had deleted each snapshot before n1 asked for
# it. All of them said so, but n1 waited three seconds each time before it turned to a newer one.
# bft-a-new-checkpoint-just-before-the-last-denial: n1 heard of each new checkpoint a millisecond before it learned that the old
# snapshot was gone. It turned to the new one only 200 ms later, when that was gone as well, and so it never caught up.
# bft-a-new-checkpoint-just-after-a-denial: the same, but n1 heard of the checkpoint after one denial, and waited for another.
# a-slow-model-and-a-read-behind-other-queries: a false alarm. The clients had stopped, but the leader was still working off
# their queries, at 30 ms each, when the last read came.
# an-older-disk-that-another-fault-starts-early: a false alarm. The node was reminded, and voted, while the fault `older disk`
# believed it to be down. The fault then gave it its newest disk back, which lacked the vote.
# a-slow-piece-of-a-snapshot-outlasts-the-repair: a false alarm. A piece that had begun at 2.5 KiB a second was still under way
# when the time for catching up was over.
# a-successor-that-no-survey-has-asked: the leader counted its surveys of n5 for n3, too. So it took n3 for a node of a release
# that answers none, and asked it to take over, although it reached no quorum.
# bft-copies-of-a-query-fill-the-queue: a false alarm. The network delivered queries twice, and each copy took a place in the
# queue. The oracle counted both as one, which left with the first reply.
# a-recovered-leader-on-links-with-jitter: n5 was called slow until all of its debt was paid, and the jitter kept adding to it.
# late-copies-of-echoes: copies that came two seconds late counted as round trips, so the followers waited long for a lost leader.
# lost-entries-behind-a-slow-piece: a false alarm. A piece of a snapshot, sent before the repair, needed longer than the limit.
# bft-a-certified-snapshot-after-a-fault-of-memory: a false alarm. New members counted as diverged because they had installed a
# snapshot, although a quorum had signed it. So the client ignored their answers.
# bft-a-late-consent-to-a-switch: a member in the second epoch took a message of the first one for a forgery.
# bft-a-turncoat-joins-the-next-committee: a false alarm. Two nodes turned Byzantine after the next roster had been drawn.
# bft-a-liar-guesses-the-nonce-of-a-read: a false alarm. Its answer came in the turn that made the request, and was not counted.
# stragglers-on-the-link-to-a-voter-with-three-votes: n5 was called slow, because each of its quorums needed that one link.
# tests/sim/virtual/phases/test_sick_rounds.py provokes the cause.
PLANS = sorted((Path(__file__).parent / "plans").glob("*.json"))


@cache
def run(name: str) -> RunResult:
    """Run a plan by its name. Several tests look at the same run."""
    path = Path(__file__).parent / "plans" / f"{name}.json"
    return observed(plan.loads(path.read_text(encoding="utf-8"), path.name)).run()


def run_as_it_failed(name: str) -> RunResult:
    """Run a plan with every read round sent to all peers, and no commit index announced, as it was when the plan failed. With
    other messages, the same seed leads to other events."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reads, "FREQUENT", 0)
        patch.setattr(Announcements, "start", lambda self, out: None)
        patch.setattr(Announcements, "answer", lambda self, sender, message, now, out: None)
        patch.setattr(Announcements, "against", lambda self, end, now: [])
        patch.setattr(AnnouncedCommits, "_check_start", lambda self, started: None)
        return run.__wrapped__(name)


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("path", PLANS, ids=lambda path: path.stem)
def test_a_plan_that_once_failed_passes(path: Path) -> None:
    result = run(path.stem)
    assert result.outcome == OK, f"{result.oracle}: {result.text}"


@pytest.mark.medium
@pytest.mark.parametrize("steps_down", [True, False])
def test_if_it_did_not_step_down_a_leader_that_commits_nothing_would_prevent_an_election(
    monkeypatch: pytest.MonkeyPatch, steps_down: bool
) -> None:
    """The leader is connected with two nodes. One answers heartbeats, but its disk is dead. The other one, the hub, is connected
    with the two remaining nodes. It hears the leader's heartbeats and therefore votes for nobody."""
    if not steps_down:
        monkeypatch.setattr(StepDown, "_commits_nothing", lambda self, leader, now: False)
    world = observed(plan.Plan(1, timing={"retain_bytes": 200}, settings={"snapshot_bytes": 500}))
    world.begin()
    world.timeline.run(1_000_000)
    leader = world.leader()
    dead, hub, *rest = [name for name in world.names if name != leader]
    fault = ActiveFault(world, Fault(-1, "lasting", 0, 0))

    def connect(*groups: set[str | None]) -> None:
        world.network.clear()
        for pair in permutations(world.names, 2):
            if not any({*pair} <= group for group in groups):
                world.network.links[pair].cut(fault)

    # That node must need a snapshot. If it got entries, its answers would wait for its disk.
    connect({leader, hub, *rest})
    world.timeline.run(4_000_000)
    connect({leader, dead}, {leader, hub}, {hub, *rest})
    world.hosts[dead].stall = fault
    world.timeline.run(12_000_000)
    assert (world.leader() in (hub, *rest)) == steps_down


@pytest.mark.medium
def test_after_a_kill_a_snapshot_may_replace_a_conflicting_tail_before_it_is_synced() -> None:
    """n1 has a log tail of term 1 on its disk and installs a snapshot of term 2 that ends within this tail. It is killed when the
    kernel has the new segment but before that is synced. n1 recovers correctly, but the oracle wrongly expected the old tail."""
    result = run_as_it_failed("conflicting-tail-under-a-snapshot-and-a-kill")
    assert result.outcome == OK, result.text
    assert result.marks["a snapshot is installed, and a conflicting tail is dropped"] >= 1


@pytest.mark.medium
def test_a_candidate_may_ask_for_votes_although_the_same_sync_has_truncated_its_log() -> None:
    """n5's disk is slow. One sync makes three things durable: the entries up to 278, n5's vote for itself, and the truncation to
    228 by the leader that has won the same term. The vote request had waited only for the first two, but the oracle also took the
    truncation into account."""
    result = run_as_it_failed("candidacy-and-the-end-of-its-log-in-one-sync")
    assert result.outcome == OK, result.text
    assert result.marks["a candidate becomes a follower: another one has won the term"] >= 1
    assert result.marks["durable entries are dropped from the log"] >= 1


@pytest.mark.medium
@pytest.mark.simulation
def test_without_three_fixes_a_member_would_wait_forever_for_batches_that_are_already_ordered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n3 accepted requests while it was isolated. The other nodes ordered them, and n3 caught up by installing a snapshot. It
    still waited for these requests, so it timed out in every round in which the others were idle. Each of the last two fixes that
    are disabled here would prevent this alone."""

    def commit(self: Tree, target: TreeBlock) -> list[TreeBlock]:
        highest = self.last_index
        path = right(self, target)
        # Entries of blocks that can no longer be committed still count.
        self.last_index = max(highest, self.last_index)
        return path

    right = Tree.commit
    monkeypatch.setattr(Tree, "commit", commit)
    monkeypatch.setattr(Payloads, "clear_queues", lambda self: None)
    monkeypatch.setattr(Pacemaker, "was_hasty", lambda self: None)
    path = Path(__file__).parent / "plans" / "bft-a-member-that-waits-for-what-is-ordered.json"
    kept = plan.loads(path.read_text(encoding="utf-8"))
    # About one seed in ten reveals the bug. Which ones do changes with the code. The range begins with one that does today.
    runs = (observed(replace(kept, seed=seed)).run() for seed in range(19, 79))
    assert any(result.outcome == LIVENESS for result in runs)


def test_a_member_uses_a_block_that_is_followed_by_garbage() -> None:
    """A Byzantine node sends a member that is behind the block that it had requested, followed by garbage. The member stored the
    block and did not request it again, but did not add it to its chain because of the garbage. So it never caught up."""
    result = run("bft-a-good-block-before-garbage")
    assert result.outcome == OK, result.text


def test_sessions_need_not_expire_while_all_disks_are_full() -> None:
    """The leader proposes to forget idle sessions, but nothing can be written for two seconds. The oracle took this for a
    fault."""
    result = run("all-disks-are-full-and-sessions-cannot-expire")
    assert result.outcome == OK, result.text
