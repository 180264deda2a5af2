"""Tests of the oracles for Raft. Each must report a violation, and accept correct behaviour that looks similar."""

from types import SimpleNamespace
from typing import Any

import pytest

from consensus.core import EntryKind, Record, encode_entry
from consensus.raft import records as raft
from consensus.raft.messages import AppendEntries, AppendEntriesReply, PreVoteReply, RequestVote
from node.protocol import ChunkRequest
from sim.check.history import Operation
from sim.faults.fault import Fault
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft import RaftLog
from sim.virtual.oracles.raft_features import LONGEST_READ_US, READS_SETTLED_US, LeaderStability, PromptReads
from sim.virtual.oracles.raft_rules import MAX_REPEATS, REPEATS_WITHIN_US, CandidatesPersist, LaterTerms, RepeatedEntries
from sim.virtual.plan import Plan
from sim.virtual.world import observed


def log(*terms: int, first: int = 1) -> list[Record]:
    """Returns entries of these terms, from index `first` on."""
    return [(raft.ENTRY, encode_entry(index, term, EntryKind.NOOP, b"")) for index, term in enumerate(terms, first)]


def restart(durable: list[Record], unsynced: list[Record], found: list[Record]) -> None:
    """Let a node lose its power after it has synced some records and only written others, and come back with the log `found`."""
    host: Any = SimpleNamespace(name="n1", started_with_damage=False)
    oracle = RaftLog(SimpleNamespace(names=["n1"], first_members=["n1"]))  # type: ignore[arg-type]
    oracle.formatted(host)
    for job, records in enumerate((durable, unsynced)):
        oracle.recorded(host, records)
        oracle.written(host, job)
    oracle.synced(host, 0)
    oracle.went_down(host)
    oracle.recovered(host, found)


def test_a_log_may_have_become_shorter_by_an_unsynced_entry_of_an_earlier_term() -> None:
    """The paper's figure 8: the leader of term 4 replaces entries of term 3 by one of term 2. The disk has no space for more."""
    replacement = log(2, first=2)
    restart(log(1, 3, 3), replacement, [*log(1), *replacement])
    restart(log(1, 3, 3), replacement, log(1, 3, 3))
    restart(log(1, 2, 2), [*log(3, first=2), *log(2, first=2)], log(1, 2))


@pytest.mark.parametrize("unsynced", [[], log(2, first=2), log(3, first=2)], ids=["nothing", "replacement", "repetition"])
def test_a_log_that_lacks_durable_entries_without_a_replacement_is_a_violation(unsynced: list[Record]) -> None:
    with pytest.raises(Violation, match="n1 had entries up to 3 on its disk and comes back with 2"):
        restart(log(1, 3, 3), unsynced, log(1, 3))


def test_an_entry_that_was_replaced_durably_must_not_come_back() -> None:
    with pytest.raises(Violation, match="n1 comes back with another log up to 3 than it had"):
        restart([*log(1, 2, 2), *log(3, 3, first=2)], [], log(1, 2, 2))


def ask_for_votes(last_index: int) -> None:
    """One sync makes three entries durable, then n1's vote for itself, and then the winner's entry that replaces the last two.
    Only then does the request leave, which has waited for the vote."""
    host: Any = SimpleNamespace(name="n1", started_with_damage=False)
    oracle = RaftLog(SimpleNamespace(names=["n1"], first_members=["n1"]))  # type: ignore[arg-type]
    oracle.formatted(host)
    oracle.recorded(host, [*log(1, 1, 1), raft.hard_state(2, "n1"), *log(2, first=2)])
    oracle.written(host, 0)
    oracle.synced(host, 0)
    oracle.said(host, "n2", RequestVote(2, last_index, 1))


def test_a_candidate_may_name_the_log_that_it_had_when_its_vote_became_durable_but_no_longer_one() -> None:
    ask_for_votes(last_index=3)
    with pytest.raises(Violation, match="n1 asks for votes with a log up to 4; its disk held 3"):
        ask_for_votes(last_index=4)


def host(life: int = 1, quarantined: str = "") -> Any:
    replica = SimpleNamespace(quarantined=quarantined, stopping=False, view=SimpleNamespace(term=4))
    return SimpleNamespace(name="n1", life=life, view=None, replica=replica)


# ------------------------------------------------------------------------------------------------- stable leaders


def replace_the_leader(silent_us: int = 2_000_000, last_index: int = 8, ends_in_term: int = 1) -> None:
    """n1 leads, and its log in memory begins at entry 50. It is cut off from n2, so it needs n3, which has asked for a piece of a
    snapshot `silent_us` ago. Then n1 becomes a follower, and n2 the leader."""
    names = ["n1", "n2", "n3"]
    hosts = {name: SimpleNamespace(name=name, life=1, running=True, settings=SimpleNamespace(priority=1)) for name in names}
    views = {name: SimpleNamespace(membership=names, last_index=last_index if name == "n3" else 60) for name in names}
    world: Any = SimpleNamespace(
        names=names,
        hosts=hosts,
        core=lambda name: SimpleNamespace(observe=lambda: views[name]),
        network=SimpleNamespace(links={(a, b): SimpleNamespace(cuts={a, b} == {"n1", "n2"}) for a in names for b in names}),
        running=[SimpleNamespace(fault=Fault(0, "partition", 0, 9_000_000))],
        phase="faults",
        plan=Plan(0, nodes=3),
        timeline=SimpleNamespace(now=0),
    )
    oracle = LeaderStability(world)
    oracle.changed(hosts["n1"], view("leader", 1))
    world.timeline.now = 5_000_000 - silent_us
    oracle.said(hosts["n3"], "n1", ChunkRequest(49, 0))

    world.timeline.now = 5_000_000
    oracle.changed(hosts["n1"], SimpleNamespace(role="follower", term=ends_in_term, first_index=50))
    oracle.changed(hosts["n2"], view("leader", 2))


def test_a_leader_may_step_down_if_it_needs_a_node_whose_transfer_of_a_snapshot_is_stuck() -> None:
    replace_the_leader()


@pytest.mark.parametrize(
    "difference",
    [{"silent_us": 500_000}, {"last_index": 49}, {"ends_in_term": 2}],
    ids=["the transfer makes progress", "the node has its snapshot", "the leader is deposed"],
)
def test_a_transfer_of_a_snapshot_excuses_no_other_change_of_the_leader(difference: dict[str, int]) -> None:
    with pytest.raises(Violation, match="n2 becomes leader of term 2"):
        replace_the_leader(**difference)


# ------------------------------------------------------------------------------------------------- candidates


def view(role: str, term: int, leader: str | None = None) -> Any:
    return SimpleNamespace(role=role, term=term, leader=leader, rejoining=())


def test_a_candidate_that_gives_up_without_a_winner_is_a_violation() -> None:
    oracle = CandidatesPersist(SimpleNamespace())  # type: ignore[arg-type]
    oracle.changed(host(), view("candidate", 4))
    with pytest.raises(Violation, match="n1 gives up as a candidate of term 4, though nobody has won it"):
        oracle.changed(host(), view("follower", 4))


@pytest.mark.parametrize(
    ("where", "after"),
    [
        (host(), view("follower", 4, "n2")),
        (host(), view("follower", 5)),
        (host(), view("precandidate", 4)),
        (host(life=2), view("follower", 4)),
        (host(quarantined="its state is wrong"), view("follower", 4)),
    ],
    ids=["another has won", "a later term", "a time-out", "a restart", "a quarantine"],
)
def test_a_candidate_may_give_up_for_a_good_reason(where: Any, after: Any) -> None:
    oracle = CandidatesPersist(SimpleNamespace())  # type: ignore[arg-type]
    oracle.changed(host(), view("candidate", 4))
    oracle.changed(where, after)


# ------------------------------------------------------------------------------------------------- reads


def read(took: int, began: int = READS_SETTLED_US, spread: int = 100, active: bool = False, model: int = 0) -> None:
    """Let a linearizable read take `took` microseconds. It begins `began` microseconds after everything was repaired."""
    weather = SimpleNamespace(low=60, spread=spread, loss=0.0)
    plan = SimpleNamespace(weather=weather, settings={"model": model})
    here: Any = SimpleNamespace(plan=plan, phase="healed", phase_began=1_000_000)
    here.any_clients = lambda: [SimpleNamespace(active=active)]
    oracle = PromptReads(here)
    operation = Operation("query", "c1", 1_000_000 + began, None, "unknown", consistency="linearizable", node="n2")
    oracle.invoked(operation)
    operation.returned = operation.invoke + took
    oracle.returned(operation)


def test_a_read_that_waits_for_a_heartbeat_is_a_violation() -> None:
    with pytest.raises(Violation, match="a read took 30001 us, although the cluster is healthy and idle"):
        read(LONGEST_READ_US + 1)


def test_a_read_may_take_long_in_a_cluster_that_is_busy_slow_or_just_repaired() -> None:
    read(LONGEST_READ_US)
    read(LONGEST_READ_US + 1, began=READS_SETTLED_US - 1)
    read(LONGEST_READ_US + 1, spread=4_000)
    read(LONGEST_READ_US + 1, active=True)
    read(LONGEST_READ_US + 1, model=30_000)


# ------------------------------------------------------------------------------------------------- later terms


@pytest.mark.parametrize(
    "message", [AppendEntriesReply(5, False, 0, 0, 0, 0), PreVoteReply(5, False)], ids=["append", "pre-vote"]
)
def test_a_node_that_stays_in_its_term_when_told_of_a_later_one_is_a_violation(message: Any) -> None:
    n1 = host()
    with pytest.raises(Violation, match="n1 stays in term 4, though n2 has told it of term 5"):
        LaterTerms(None).heard(n1, "n2", message)


@pytest.mark.parametrize("message", [AppendEntriesReply(4, True, 9, 0, 0, 0), PreVoteReply(5, True)])
def test_a_node_need_not_change_its_term_for_its_own_term_or_for_a_granted_pre_vote(message: Any) -> None:
    n1 = host()
    LaterTerms(None).heard(n1, "n2", message)


# ------------------------------------------------------------------------------------------------- repeated entries


def send(checks: RepeatedEntries, times: int, peer: str = "n2", entries: tuple[bytes, ...] = (b"entry",)) -> None:
    for _ in range(times):
        checks.said(host(), peer, AppendEntries(1, 7, 1, 0, 0, list(entries)))


def test_a_leader_that_sends_the_same_entries_again_and_again_is_a_violation() -> None:
    checks = RepeatedEntries(SimpleNamespace(timeline=Timeline()))
    send(checks, MAX_REPEATS)
    with pytest.raises(Violation, match=f"n1 has sent the entries after index 7 to n2 {MAX_REPEATS + 1} times"):
        send(checks, 1)


def test_a_leader_may_repeat_heartbeats_and_send_the_same_entries_to_all_peers_and_again_later() -> None:
    checks = RepeatedEntries(SimpleNamespace(timeline=Timeline()))
    send(checks, 2 * MAX_REPEATS, entries=())
    for peer in ("n2", "n3"):
        send(checks, MAX_REPEATS, peer)
    checks.world.timeline.now += REPEATS_WITHIN_US
    send(checks, MAX_REPEATS)


@pytest.mark.parametrize("broken", ["durable", "match_index"])
def test_a_run_stops_when_a_core_fails_its_own_check(broken: str) -> None:
    world = observed(Plan(1, nodes=3, clients=1))
    world.begin()
    world.timeline.run(1_000_000)
    core: Any = world.core(world.leader() or "")

    if broken == "durable":
        core.state.durable_index += 100
    else:
        next(iter(core.leading.progress.values())).match_index += 100

    with pytest.raises(Violation, match=broken) as caught:
        world.timeline.run(1_200_000)
    assert caught.value.oracle == "raft invariants"
