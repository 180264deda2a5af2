"""Tests with plans of simulated runs that once failed and must pass now. Any change of the messages can make a plan miss its
situation, so a cause also needs a test that provokes it directly."""

from dataclasses import replace
from functools import cache
from itertools import permutations
from pathlib import Path

import pytest

from consensus.bft.pacemaker import Pacemaker
from consensus.bft.storage.payload import Payloads
from consensus.bft.storage.tree import Tree, TreeBlock
from consensus.raft import reads
from consensus.raft.extensions.announcements import Announcements
from consensus.raft.extensions.step_down import StepDown
from sim.faults.fault import Fault
from sim.virtual import plan
from sim.virtual.context import ActiveFault
from sim.virtual.oracles.raft_evidence import AnnouncedCommits
from sim.virtual.records.result import LIVENESS, OK, RunResult
from sim.virtual.world import observed

GUARDED = {
    "a-damaged-snapshot-and-an-idle-cluster": (
        "A leader whose snapshot is damaged takes a new one for a peer, even without new writes."
    ),
    "a-diverged-node-leads-after-the-repair": "It is no standstill if clients ignore a leader whose memory had failed.",
    "a-full-disk-and-a-greedy-reservation": (
        "On an almost full disk, the reservation for a snapshot leaves space for the journal."
    ),
    "a-hung-disk-that-every-quorum-needs": "The status does not count a member whose disk has stopped all commits.",
    "a-late-reply-of-a-node-with-wrong-memory": "A wrong reply is ignored even if it arrives after its node's repair.",
    "a-recovered-leader-on-links-with-jitter": "Jitter does not keep a leader that has recovered marked as slow.",
    "a-short-session-and-a-client-that-wanders": "A client writes as soon as it has a session, which would otherwise expire.",
    "a-short-session-and-a-leader-that-is-paused": "The same, if the client asks a paused node first.",
    "a-short-settle-and-a-successor-with-slow-links": (
        "The pause after a failed transfer grows beyond `settle`, so elections end."
    ),
    "a-slow-model-and-a-read-behind-other-queries": (
        "A read is not late if it waits behind the queries of clients that have stopped."
    ),
    "a-slow-piece-of-a-snapshot-outlasts-the-repair": (
        "The time for catching up allows for a piece that is still on a slow link."
    ),
    "a-stuck-snapshot-in-the-leaders-majority": "A leader may step down if it needs a node whose transfer makes no progress.",
    "a-successor-that-no-survey-has-asked": (
        "Surveys are counted for each node, so a leader asks no successor that it has not surveyed."
    ),
    "a-time-out-returns-when-links-are-cut": "A node that loses its peers does not go back to the time-out of a past trouble.",
    "a-wrong-leaders-snapshot-in-a-report": (
        "The simulator knows that a snapshot is wrong before a node reports the state from it."
    ),
    "all-disks-are-full-and-sessions-cannot-expire": "Idle sessions need not expire while nothing can be written.",
    "an-older-disk-of-a-member-that-is-added-again": (
        "No alarm is due for acknowledgements that the leader forgot with a removed member."
    ),
    "an-older-disk-that-another-fault-starts-early": (
        "The fault `older disk` does not swap the disk of a node that has voted since."
    ),
    "an-older-disk-that-is-also-damaged": (
        "A node that knows of lost entries is still reminded of later ones that it acknowledged."
    ),
    "bft-a-certified-snapshot-after-a-fault-of-memory": (
        "A new member that installs a certified snapshot does not count as diverged."
    ),
    "bft-a-former-liar-rejoins-late": (
        "The time for rejoining allows for the ten seconds in which the others ignore a liar's nonce."
    ),
    "bft-a-good-block-before-garbage": "A requested block joins the chain although garbage follows it in the message.",
    "bft-a-late-consent-to-a-switch": "A member does not take a message of the previous epoch for a forgery.",
    "bft-a-liar-alters-the-first-command": "The oracle accepts any well-formed first command from a liar, as the nodes do.",
    "bft-a-liar-guesses-the-nonce-of-a-read": "An answer counts although it arrives in the turn that makes the request.",
    "bft-a-member-fetches-deleted-snapshots": "A member turns to a newer snapshot as soon as all peers have denied having one.",
    "bft-a-member-catches-up-from-peers-that-limit-their-replies": (
        "A member does not wait ever longer for batches while its peers are sending others."
    ),
    "bft-a-member-that-waits-for-what-is-ordered": (
        "After installing a snapshot, a member does not wait for the batches that it covers."
    ),
    "bft-a-new-checkpoint-just-after-a-denial": "After one denial, a member turns to a checkpoint of which it hears next.",
    "bft-a-new-checkpoint-just-before-the-last-denial": "The same, if it hears of that checkpoint just before the last denial.",
    "bft-a-peers-state-from-ahead-of-the-log": "A diverged replica takes no peer's state from ahead of its own log.",
    "bft-a-resting-chain-and-a-late-proposal": "A member takes part although it misses one of the few rounds of a resting chain.",
    "bft-a-session-is-evicted-before-it-is-confirmed": (
        "The real client gives up a session that was evicted before it was confirmed."
    ),
    "bft-a-turncoat-joins-the-next-committee": (
        "Nodes that turn Byzantine after the next roster was drawn cause no false alarm."
    ),
    "bft-a-twin-evicts-an-unconfirmed-session": "The simulated client gives up such a session, too.",
    "bft-copies-of-a-query-fill-the-queue": "The oracle counts a place in the queue for each copy of a duplicated query.",
    "conflicting-tail-under-a-snapshot-and-a-kill": "After a kill, an unsynced snapshot may have replaced a conflicting tail.",
    "half-cut-leader-with-a-dead-voter": "A leader that can commit nothing steps down.",
    "late-copies-of-echoes": "A late copy of an echo does not count as a round trip, which would delay the next election.",
    "lost-entries-behind-a-slow-piece": (
        "The time for fetching lost entries allows for a piece that was sent before the repair."
    ),
    "stragglers-on-the-link-to-a-voter-with-three-votes": (
        "A node is not slow just because each of its quorums needs one bad link."
    ),
}
"""Name of a plan -> what holds since its failure was mended. A plan that is about an oracle once raised a false alarm."""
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
    assert result.outcome == OK, f"{result.oracle}: {result.text}. The plan is kept for this: {GUARDED[path.stem]}"


def test_each_plan_says_what_it_guards() -> None:
    assert {path.stem for path in PLANS} == GUARDED.keys()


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


@pytest.mark.medium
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
