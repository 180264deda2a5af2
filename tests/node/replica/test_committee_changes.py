"""Changes of the committee, with complete replicas."""

from dataclasses import replace

import pytest
from bft_replicas import NAMES, TIMING
from changing_replicas import KEY, ChangingCluster

from consensus.bft.epochs.change import BEHIND, SILENT, WRONG_KEY
from consensus.bft.messages import Blocks, CheckpointVote, Handover, NewsRequest, Vote
from consensus.bft.storage import records
from node.kv import append, get
from node.protocol import Answer, Chunk, Code, CommitteeRequest, Committees, Consistency, Outcome, Query, QueryRefused, Refused

REPLACED = ("n1", "n2", "n3", "n5")
FEW_CHECKPOINTS = replace(TIMING, snapshot_bytes=1 << 20)


@pytest.fixture
def cluster() -> ChangingCluster:
    made = ChangingCluster(timing=FEW_CHECKPOINTS)
    made.write("n1")
    return made


def progress(cluster: ChangingCluster, name: str = "n1") -> dict:
    return cluster.core(name).observe().facts["change"]


def end_epoch_without_handover(cluster: ChangingCluster) -> None:
    """Let all members commit the end of the epoch and take its snapshot, while their votes for it are lost."""
    cluster.drops = lambda source, dest, message: type(message) is CheckpointVote
    cluster.add_node("n5")
    cluster.request(cluster.roster(2, REPLACED), NAMES)
    cluster.run_until(lambda: all(0 < cluster.core(name).final_index == cluster.replicas[name].snapshot_index for name in NAMES))


def ask_linearizable(cluster: ChangingCluster, name: str) -> None:
    cluster.ask(name, Query(7, int(Consistency.LINEARIZABLE), 0, 500_000, get(KEY)))


def test_a_dead_member_is_replaced_and_its_successor_counts_for_the_quorum(cluster) -> None:
    cluster.stop("n4")

    cluster.change(*REPLACED)
    cluster.stop("n1")
    cluster.write("n5")

    assert all(cluster.has_each_write_once(name) for name in ("n2", "n3", "n5"))


@pytest.mark.medium
def test_the_committee_grows_to_seven_and_shrinks_to_four_others() -> None:
    cluster = ChangingCluster()
    seven, others = [f"n{number}" for number in range(1, 8)], ["m1", "m2", "m3", "m4"]
    for _ in range(10):
        cluster.write("n1")

    cluster.change(*seven)
    for _ in range(10):
        cluster.write("n7")
    cluster.change(*others)
    cluster.run(100)
    cluster.stop(*seven)
    for _ in range(10):
        cluster.write("m2")
    cluster.run(300)

    assert all(cluster.has_each_write_once(name) for name in others)
    assert all(len(roots) == 1 for roots in cluster.roots.values())
    assert cluster.core("m1").observe().certified_snapshot > cluster.core("m1").committee.start_index


def test_a_command_that_is_sent_again_in_the_next_epoch_takes_effect_once(cluster) -> None:
    first = cluster.answers("n1", Outcome)[-1]
    cluster.change(*REPLACED)
    cluster.run(100)

    cluster.ask("n5", cluster.client.submit(cluster.session, 0, [1], [append(KEY, b"1;")]))
    cluster.run(100)

    assert cluster.answers("n5", Outcome) == [first]


def test_digests_are_compared_with_those_of_the_new_members(cluster) -> None:
    cluster.change(*REPLACED)

    assert {cluster.replicas[name].digests.members for name in REPLACED} == {REPLACED}


def test_a_member_that_has_left_refuses_writes(cluster) -> None:
    cluster.change(*REPLACED)

    cluster.ask("n4", cluster.client.submit(cluster.session, 1, [2], [append(KEY, b"2;")]))
    cluster.run(50)

    assert [refusal.code for refusal in cluster.answers("n4", Refused)] == [Code.NO_QUORUM]


# -------------------------------------------------------------------------------------------------------- consents


def test_fewer_consents_than_a_quorum_change_nothing(cluster) -> None:
    cluster.add_node("n5")

    cluster.request(cluster.roster(2, REPLACED), ["n1", "n2"])
    cluster.run(600)

    assert progress(cluster)["consents"] == ["n1", "n2"]
    assert set(cluster.epochs().values()) == {1}


def test_consents_to_different_rosters_do_not_add_up(cluster) -> None:
    cluster.add_node("n5")

    cluster.request(cluster.roster(2, REPLACED), ["n1", "n2"])
    cluster.request(cluster.roster(2, ("n1", "n2", "n4", "n5")), ["n3", "n4"])
    cluster.run(600)

    assert set(cluster.epochs().values()) == {1}


def test_only_the_operator_can_ask_for_a_change(cluster) -> None:
    [answer] = cluster.request(cluster.roster(2, NAMES), ["n1"], owner="client/ann")

    assert answer.code == Code.BAD_COMMAND
    assert progress(cluster) is None


def test_a_withdrawn_request_is_forgotten(cluster) -> None:
    cluster.request(cluster.roster(2, REPLACED), NAMES)

    cluster.request(None, NAMES)
    cluster.add_node("n5")
    cluster.run(600)

    assert set(cluster.epochs().values()) == {1}


def test_a_consent_is_renewed_while_it_is_wanted_and_expires_after_its_withdrawal(cluster) -> None:
    cluster.add_node("n5")
    cluster.request(cluster.roster(2, REPLACED), ["n1", "n2"])
    cluster.run(1500)  # several times as long as one consent holds
    assert progress(cluster)["consents"] == ["n1", "n2"]

    cluster.request(None, ["n2"])
    end = cluster.core("n2").observe().facts["consents_end_height"]
    cluster.run_until(lambda: cluster.core("n1").tree.committed.block.height >= end)
    cluster.request(cluster.roster(2, REPLACED), ["n3"])
    cluster.run(600)

    assert progress(cluster)["consents"] == ["n1", "n3"]
    assert set(cluster.epochs().values()) == {1}


def test_nobody_consents_while_a_new_member_is_silent(cluster) -> None:
    cluster.request(cluster.roster(2, REPLACED), NAMES)
    cluster.run(400)

    assert progress(cluster)["unready"] == {"n5": SILENT}
    assert progress(cluster)["consents"] == []


def test_nobody_consents_while_a_new_member_is_behind(cluster) -> None:
    cluster.drops = lambda source, dest, message: dest == "n5" and type(message) is Blocks
    cluster.add_node("n5")

    cluster.request(cluster.roster(2, REPLACED), NAMES)
    cluster.run(400)

    assert progress(cluster)["unready"] == {"n5": BEHIND}
    assert progress(cluster)["consents"] == []


def test_nobody_consents_to_a_new_member_that_has_another_key(cluster) -> None:
    roster = cluster.roster(2, REPLACED)
    cluster.keys["n5"] = cluster.ring.signer("somebody else")
    cluster.add_node("n5")

    cluster.request(roster, NAMES)
    cluster.run(400)

    assert progress(cluster)["unready"] == {"n5": WRONG_KEY}
    assert progress(cluster)["consents"] == []


def test_nobody_consents_to_a_committee_without_a_working_quorum(cluster) -> None:
    cluster.stop("n4")

    cluster.request(cluster.roster(2, ("n3", "n4")), ["n1", "n2", "n3"])
    cluster.run(400)

    assert progress(cluster)["waits_for"] == ["n4"]
    assert progress(cluster)["consents"] == []


# ---------------------------------------------------------------------------------------------- the end of an epoch


def test_an_ended_committee_answers_no_linearizable_query(cluster) -> None:
    end_epoch_without_handover(cluster)

    ask_linearizable(cluster, "n1")
    cluster.run(700)

    assert cluster.answers("n1", Answer) == []
    assert len(cluster.answers("n1", QueryRefused)) == 1


def test_an_ended_committee_answers_queries_of_any_consistency(cluster) -> None:
    end_epoch_without_handover(cluster)

    cluster.ask("n1", Query(7, int(Consistency.ANY), 0, 500_000, get(KEY)))
    cluster.run(10)

    assert len(cluster.answers("n1", Answer)) == 1


def test_the_snapshot_that_ends_an_epoch_is_taken_without_rests(cluster) -> None:
    assert not cluster.replicas["n1"].writes_await_snapshot

    end_epoch_without_handover(cluster)

    assert cluster.replicas["n1"].writes_await_snapshot


def test_a_linearizable_query_that_arrives_in_the_pause_is_answered_after_it(cluster) -> None:
    end_epoch_without_handover(cluster)

    ask_linearizable(cluster, "n1")
    cluster.run(20)
    cluster.drops = lambda source, dest, message: False
    cluster.run(450)

    assert len(cluster.answers("n1", Answer)) == 1


def test_members_that_lost_their_votes_for_the_end_with_the_power_sign_again(cluster, monkeypatch) -> None:
    # The snapshot is durable before the vote is. This record stands in for the vote, and recovery ignores it.
    with monkeypatch.context() as patch:
        patch.setattr(records, "own_checkpoint", lambda vote: (records.COMMIT, b""))
        end_epoch_without_handover(cluster)

    cluster.drops = lambda source, dest, message: False
    for name in list(cluster.replicas):
        cluster.boot(name)
    cluster.run_until(lambda: set(cluster.epochs().values()) == {2})
    cluster.write("n5")

    assert cluster.has_each_write_once("n5")


@pytest.mark.medium
def test_the_last_checkpoint_is_not_skipped_on_slow_disks() -> None:
    # The checkpoints come much faster than these disks write them, so one is always waiting.
    for writes in range(6, 12):
        cluster = ChangingCluster(slow=dict.fromkeys(NAMES, 150), timing=replace(TIMING, snapshot_bytes=100))
        for _ in range(writes):
            cluster.write("n1")

        cluster.request(cluster.roster(2, NAMES), NAMES)

        cluster.run_until(lambda cluster=cluster: set(cluster.epochs().values()) == {2}, 5000)


# ------------------------------------------------------------------------------------------------ nodes that are behind


def test_new_members_that_have_caught_up_do_not_fetch_the_state_again(cluster) -> None:
    for committee in (REPLACED, ("n1", "n2", "n5", "n6")):  # the second epoch ends at its first checkpoint
        cluster.add_node(committee[-1])
        cluster.run(300)
        receivers = []
        cluster.drops = lambda source, dest, message, seen=receivers: type(message) is Chunk and seen.append(dest)

        cluster.change(*committee)
        cluster.write(committee[-1])

        assert receivers == []
        assert cluster.has_each_write_once(committee[-1])


def test_a_member_without_its_disk_has_not_rejoined_before_it_has_the_state_of_the_epoch(cluster) -> None:
    cluster.change(*REPLACED)
    cluster.kept["n1"] = cluster.core("n1").lineage.handovers
    cluster.drops = lambda source, dest, message: type(message) is Chunk

    cluster.add_node("n1", [records.forgotten()])
    cluster.run(1000)

    assert cluster.core("n1").rejoining


def test_a_member_that_was_down_for_two_changes_catches_up(cluster) -> None:
    cluster.stop("n1")
    cluster.change(*REPLACED)
    cluster.write("n5")
    cluster.change("n1", "n2", "n5", "n6")
    cluster.run(100)
    cluster.stop("n3", "n4")

    cluster.boot("n1")
    cluster.stop("n2")
    cluster.run_until(lambda: cluster.epochs()["n1"] == 3)
    cluster.write("n1")

    assert cluster.has_each_write_once("n1")


def test_a_member_fetches_a_later_state_if_the_first_one_of_the_epoch_is_deleted() -> None:
    cluster = ChangingCluster()
    cluster.stop("n1")
    cluster.change(*REPLACED)
    for _ in range(20):
        cluster.write("n5")

    cluster.boot("n1")
    cluster.run_until(lambda: not cluster.core("n1").ledger.lacks_state and cluster.epochs()["n1"] == 2)
    cluster.write("n1")

    assert cluster.has_each_write_once("n1")


def test_a_new_member_asks_others_for_the_first_state_if_one_who_has_left_is_silent(cluster) -> None:
    cluster.add_node("n5")
    cluster.run(200)
    # n5 misses the last block. It asks n1 first, which has signed the handover, and comes after all members in the turns.
    cluster.drops = lambda source, dest, message: dest == "n5" and type(message) in (Blocks, Chunk)
    cluster.stop("n4")
    cluster.request(cluster.roster(2, ("n2", "n3", "n4", "n5")), ("n1", "n2", "n3"))
    cluster.run_until(lambda: cluster.core("n5").ledger.lacks_state)

    cluster.stop("n1")
    cluster.drops = lambda source, dest, message: False

    cluster.run_until(lambda: not cluster.core("n5").ledger.lacks_state)


def test_a_restarted_member_is_in_the_epoch_of_its_journal(cluster) -> None:
    cluster.change(*REPLACED)
    cluster.write("n5")

    cluster.boot("n1")

    assert cluster.epochs()["n1"] == 2
    assert cluster.core("n1").state.safety.voted_round > 0


def test_a_member_without_its_disk_begins_in_the_epoch_beside_its_configuration(cluster) -> None:
    cluster.change(*REPLACED)
    cluster.kept["n1"] = cluster.core("n1").lineage.handovers

    cluster.add_node("n1", [records.forgotten()])
    began_in = cluster.epochs()["n1"]
    cluster.run_until(lambda: not cluster.core("n1").rejoining)
    cluster.write("n1")

    assert began_in == 2
    assert cluster.has_each_write_once("n1")


@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_that_has_forgotten_stays_silent_in_the_next_epoch(cluster, restarts) -> None:
    cluster.change(*REPLACED)
    votes = []

    def keep_from_rejoining(source, dest, message) -> bool:
        if source == "n1" and type(message) is Vote:
            votes.append(message)
        return source == "n1" and type(message) is not NewsRequest

    cluster.drops = keep_from_rejoining
    cluster.add_node("n1", [records.forgotten()])
    cluster.run_until(lambda: cluster.epochs()["n1"] == 2)
    if restarts:
        cluster.run(10)
        cluster.boot("n1")
    cluster.run(300)

    assert cluster.core("n1").rejoining
    assert votes == []


def test_a_handover_of_an_earlier_epoch_has_no_effect(cluster) -> None:
    cluster.change(*REPLACED)
    [handover] = cluster.core("n1").lineage.handovers

    for epoch in (1, 2):
        cluster.replicas["n1"].receive_peer("n4", Handover(epoch, handover), cluster.now)

    assert cluster.epochs()["n1"] == 2


# ---------------------------------------------------------------------------------------------------------- clients


def test_a_client_that_has_asked_is_sent_each_handover(cluster) -> None:
    cluster.ask("n1", CommitteeRequest(3, 0, ["n1", "n4"]))

    cluster.change(*REPLACED)
    cluster.run(5)

    first, later = cluster.answers("n1", Committees)
    assert first == Committees(3, 1, 1, cluster.roster(1, NAMES).encode(), [])
    assert later == Committees(0, 2, 1, b"", cluster.core("n1").lineage.handovers)
