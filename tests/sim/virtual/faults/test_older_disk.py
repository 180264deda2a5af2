"""The fault that starts a follower on an older copy of its disk, and the oracle for the alarms."""

import pytest

from consensus.raft import records
from consensus.raft.extensions import announcements
from consensus.raft.extensions.disk_rollback import DiskRollback
from sim.cli.partition.output import ending
from sim.explore.replay import verdict_lines
from sim.explore.request import Request
from sim.explore.summary import Summary
from sim.explore.swarm import Options, draw
from sim.explore.worker import Batch
from sim.faults.fault import Fault
from sim.virtual.faults.older_disk import OLDER_DISK
from sim.virtual.oracles.oracle import Violation
from sim.virtual.plan import Load, Plan
from sim.virtual.records.result import RunResult
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

SEED = 1
"""With this seed, n1 follows before the blackout, and would help to elect a log without its entries."""


class Run:
    """Three busy nodes, just after a follower's disk was replaced. It starts `rest` microseconds later."""

    def __init__(self, rest: int, **plan: object) -> None:
        self.world = world = observed(Plan(1, nodes=3, clients=2, load=Load(pause=(30_000, 60_000), queries=0.0), **plan))
        world.begin()
        self.wait(600_000)
        self.leader = world.hosts[world.leader()]
        self.follower = next(host for host in world.hosts.values() if host is not self.leader)
        self.fault = world.inject(Fault(0, OLDER_DISK, 0, 0, {"node": self.follower.name, "age": 200_000, "rest": rest}))
        assert world.timeline.run_until(2_000_000, lambda: self.fault.effects["restored"])

    def wait(self, time: int) -> None:
        self.world.timeline.run(self.world.timeline.now + time)

    def wait_for_reminder(self) -> None:
        """Run until the follower has begun to write the reminder to its disk."""
        while not self.world.notes["rolled_back"]:
            assert self.world.timeline.now < 3_000_000
            self.wait(50)  # shorter than any sync


def test_a_follower_on_an_older_disk_raises_the_alarm_and_catches_up() -> None:
    run = Run(1_000)
    run.wait(300_000)
    assert (run.fault.effects["reminded"], run.world.notes["rolled_back"]) == (1, 1)
    assert run.follower.applied >= run.follower.view.rolled_back_from > 0
    run.world.settle()


@pytest.mark.medium
def test_it_also_notices_if_the_leader_has_since_replaced_the_entries_by_a_snapshot() -> None:
    run = Run(1_500_000, timing={"retain_bytes": 300, "pulse": 50_000, "slow": 0}, settings={"snapshot_bytes": 2_500})
    run.wait(1_400_000)
    leader = run.leader.replica.core.observe()
    acknowledged = leader.match_index[run.follower.name]
    assert acknowledged < leader.first_index - 1
    run.wait(2_000_000)
    assert run.follower.applied > run.follower.view.rolled_back_from > 0
    run.world.settle()


def test_the_fault_is_undone_if_the_leader_is_lost_before_it_can_remind_the_node() -> None:
    run = Run(100_000)
    acknowledged = run.leader.replica.core.observe().match_index[run.follower.name]
    run.leader.kill()
    run.wait(110_000)
    assert (run.fault.effects["undone"], run.world.notes["rolled_back"]) == (1, 0)
    assert run.follower.replica.core.observe().last_index >= acknowledged
    run.world.settle()


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("rest", [1_000, 900_000], ids=["between two looks", "started by another fault"])
def test_the_fault_is_not_undone_once_the_reminder_is_durable(rest: int, is_down: bool) -> None:
    run = Run(rest)
    run.follower.boot()
    run.wait_for_reminder()
    while run.follower.replica.busy:
        run.wait(50)
    if is_down:
        run.follower.cut_power()
    assert not run.fault.effects["reminded"]

    run.world.end_fault(run.fault)

    assert (run.fault.effects["reminded"], run.fault.effects["undone"]) == (1, 0)
    assert run.follower.replica.core.state.forgot


def test_a_fault_that_ends_while_the_reminder_is_written_leaves_nothing_to_a_later_power_cut() -> None:
    run = Run(1_000)
    acknowledged = run.leader.replica.core.observe().match_index[run.follower.name]
    run.wait_for_reminder()
    assert run.follower.disk.unsynced_bytes

    run.world.end_fault(run.fault)
    run.follower.cut_power()
    run.follower.boot()

    state = run.follower.replica.core.state
    assert state.forgot or state.log.last_index == acknowledged


def test_the_oracle_notices_a_node_that_raises_no_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DiskRollback, "has_forgotten", lambda self, reminder: False)
    with pytest.raises(Violation, match="has raised no alarm"):
        Run(1_000).wait(1_500_000)


@pytest.mark.parametrize(
    ("event", "on_follower", "beyond"), [("rolled_back", False, 0), ("rolled_back", True, 1), ("log_conflict", True, 0)]
)
def test_the_oracle_notices_an_alarm_without_a_cause(event: str, on_follower: bool, beyond: int) -> None:
    run = Run(1_000)
    index = run.leader.replica.core.observe().match_index[run.follower.name] + beyond
    with pytest.raises(Violation) as caught:
        (run.follower if on_follower else run.leader).replica_event(event, {"index": index})
    assert caught.value.oracle == "rollback alarms"


def test_general_campaigns_draw_older_and_fresh_disks_with_blackouts_and_for_bft_also_declared_ones() -> None:
    for options, is_raft in ((Options(), True), (Options(protocol="bft", nodes=4), False)):
        faults = [fault for seed in range(200) for fault in draw(seed, options).schedule]
        assert any(fault.params.get("rejoin") for fault in faults if fault.kind == OLDER_DISK) is not is_raft
        assert {fault.kind for fault in faults if fault.params.get("blackout")} == {OLDER_DISK, "wipe"}
        assert {fault.params.get("reboot", True) for fault in faults if fault.kind == "sync error"} == {True, False}


def blackout(seed: int, late: int, nodes: int = 3) -> RunResult:
    params = {"node": "n1", "age": 200_000, "rest": 1_000, "blackout": True, "late": late}
    faults = (Fault(1, OLDER_DISK, 600_000, 3_000_000, params),)
    load = Load(pause=(30_000, 60_000), queries=0.0)
    return observed(Plan(seed, nodes=nodes, clients=2, load=load, duration=3_000_000, schedule=faults, quorum=0)).run()


@pytest.mark.medium
@pytest.mark.parametrize("nodes", [3, 5])
def test_after_a_blackout_an_older_disk_loses_nothing_if_all_nodes_return_together(nodes: int) -> None:
    result = blackout(SEED, 0, nodes)
    assert (result.outcome, result.details["older disk: restored in a blackout"]) == ("ok", 1)
    assert not {"log_conflict", "rolled_back", "runs with a loss that no node could notice"} & set(result.notes)


def test_a_loss_is_excused_if_no_voter_has_met_the_later_disk_and_that_node_keeps_them() -> None:
    result = blackout(SEED, 700_000)
    assert (result.outcome, result.notes["runs with a conflict of logs"]) == ("ok", 1)


def test_a_pass_with_a_loss_says_why_that_is_outside_the_promise() -> None:
    result = blackout(SEED, 700_000)
    summary = Summary(request=Request(Options()))
    summary.take(Batch(results=[result], core_s=1.0))

    of_replay, of_campaign = " ".join(verdict_lines(result)), ending(summary, {})[-1]

    for text in (of_replay, of_campaign, repr(result)):
        assert all(words in text for words in ("PASSED", "older disk", "promise", "synced")), text


def test_a_loss_is_not_excused_if_the_voters_had_been_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(announcements, "_lacks_committed", lambda end, announced: False)
    result = blackout(SEED, 0)
    assert (result.oracle, "too short" in result.text) == ("announced commits", True)


def test_the_check_notices_a_conflict_that_a_restart_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "conflict", lambda index: records.commit(0))
    result = blackout(SEED, 700_000)
    assert (result.oracle, "forgotten" in result.text) == ("kept evidence", True)
