"""Before a committee ends, its members prove that a quorum has the same snapshot. With complete replicas."""

from dataclasses import replace

import pytest
from bft_replicas import NAMES, TIMING
from changing_replicas import ChangingCluster

from consensus import wire
from consensus.bft.disagreement import DryRunResult
from consensus.bft.epochs.dry_run import KEPT_RESULTS, Proof, decode_results, encode_results
from consensus.bft.epochs.transition import HANGS_AFTER_US
from consensus.bft.messages import CheckpointVote, Presence, RollCall
from node.io.monitoring.alarms import raised_by
from node.kv import put

FEW_CHECKPOINTS = replace(TIMING, snapshot_bytes=1 << 20)


@pytest.fixture
def cluster() -> ChangingCluster:
    made = ChangingCluster(timing=FEW_CHECKPOINTS)
    made.write("n1")
    return made


def damage(cluster: ChangingCluster, name: str) -> None:
    cluster.replicas[name].state.machine.apply([put(b"wrong", name.encode())])


def ask_for_the_same_members(cluster: ChangingCluster) -> None:
    cluster.request(cluster.roster(2, NAMES), list(cluster.replicas))


def progress(cluster: ChangingCluster) -> dict:
    return cluster.core("n1").observe().facts["change"]


def alarms(cluster: ChangingCluster) -> dict[str, list[str]]:
    return raised_by({name: replica.status(cluster.now) for name, replica in cluster.replicas.items()})


def watch(cluster: ChangingCluster, kind: type, change=lambda source, message: None) -> list:
    """Return a list that gets the messages of this kind. `change` may alter each on its way."""
    seen = []

    def drops(source, dest, message) -> bool:
        if type(message) is kind:
            change(source, message)
            seen.append(message)
        return False

    cluster.drops = drops
    return seen


def test_with_one_member_dead_and_another_wrong_nobody_consents_and_writes_go_on(cluster) -> None:
    cluster.stop("n4")
    damage(cluster, "n3")

    ask_for_the_same_members(cluster)
    cluster.run_until(lambda: progress(cluster)["disagreement"])
    cluster.run(500)
    cluster.write("n1")

    assert "n1, n2 | n3" in progress(cluster)["disagreement"]
    assert progress(cluster)["consents"] == []
    assert set(cluster.epochs().values()) == {1}


def test_the_change_goes_on_when_the_dead_member_is_back(cluster) -> None:
    cluster.stop("n4")
    damage(cluster, "n3")
    ask_for_the_same_members(cluster)
    cluster.run_until(lambda: progress(cluster)["disagreement"])

    cluster.boot("n4")
    ask_for_the_same_members(cluster)

    cluster.run_until(lambda: cluster.epochs()["n1"] == 2)


def test_a_proof_no_longer_holds_when_one_of_its_members_has_died(cluster) -> None:
    cluster.run(300)  # so that no later comparison of digests finds the damage
    damage(cluster, "n3")
    cluster.request(cluster.roster(2, NAMES), ["n1", "n2"])
    cluster.run_until(lambda: progress(cluster)["proven"])

    cluster.stop("n4")

    cluster.run_until(lambda: not progress(cluster)["proven"])


def test_a_machine_that_cannot_take_a_snapshot_stops_no_node(cluster, monkeypatch) -> None:
    for name in ("n1", "n2"):
        monkeypatch.setattr(cluster.replicas[name].state.abilities, "lazy_snapshots", BrokenSnapshots())

    ask_for_the_same_members(cluster)
    cluster.run_until(lambda: progress(cluster)["disagreement"])
    cluster.write("n1")

    assert "n1, n2 cannot" in progress(cluster)["disagreement"]


class BrokenSnapshots:
    def freeze_lazily(self):
        return lambda: [bytes(2 << 20)]  # a chunk may have 1 MiB


def test_members_that_have_chosen_different_entries_try_again_together(cluster) -> None:
    # n3 and n4 hear the first calls late, while entries keep coming.
    cluster.drops = lambda source, dest, message: type(message) is RollCall and message.dry_run_height and dest in ("n3", "n4")
    cluster.request(cluster.roster(2, NAMES), ["n1", "n2"])
    for _ in range(20):
        cluster.write("n1")
        cluster.run(10)

    cluster.drops = lambda source, dest, message: False

    cluster.run_until(lambda: progress(cluster)["proven"])


def test_a_request_that_waits_for_other_operators_costs_one_dry_run(cluster) -> None:
    answers = watch(cluster, Presence)

    cluster.request(cluster.roster(2, NAMES), ["n1", "n2"])
    cluster.run(1500)

    assert max(len(decode_results(answer.dry_runs)) for answer in answers) == 1


def test_an_answer_with_all_its_results_passes_the_decoder_of_a_real_node() -> None:
    results = [DryRunResult(height, 2 * height, bytes(32 * (height % 2)), bytes([height]) * 32) for height in range(KEPT_RESULTS)]
    answer = wire.round_trip(Presence(bytes(32), 5, bytes(64), encode_results(results)), untrusted=True)
    assert decode_results(answer.dry_runs) == results


def test_one_member_alone_cannot_make_the_others_hash_their_states(cluster) -> None:
    answers = watch(cluster, Presence)

    for _ in range(10):
        cluster.replicas["n1"].receive_peer("n4", RollCall(1, bytes(32), 1, 1 << 40), cluster.now)
        cluster.run(50)

    assert [answer.dry_runs for answer in answers] == [b""] * 10


# ------------------------------------------------------------------------------------------------ handovers that hang


def wait_until_it_counts_as_hanging(cluster: ChangingCluster) -> None:
    cluster.run_until(lambda: all(cluster.core(name).final_index for name in cluster.replicas))
    cluster.run(200)
    assert "HandoverHangs" not in alarms(cluster)
    cluster.now += HANGS_AFTER_US
    cluster.run(500)


def test_a_handover_that_lacks_votes_raises_an_alarm_that_names_the_members_until_they_arrive(cluster) -> None:
    cluster.stop("n4")
    cluster.drops = lambda source, dest, message: type(message) is CheckpointVote and "n3" in (source, dest)
    ask_for_the_same_members(cluster)

    wait_until_it_counts_as_hanging(cluster)
    status = cluster.replicas["n1"].status(cluster.now)

    assert "n1" in alarms(cluster)["HandoverHangs"]
    assert "n3, n4" in status["facts"]["handover_hangs"]
    assert status["spare"] < 0
    cluster.drops = lambda source, dest, message: False
    cluster.run(500)
    assert "HandoverHangs" not in alarms(cluster)


def test_a_handover_whose_snapshots_differ_says_that_only_a_recovery_helps(cluster, monkeypatch) -> None:
    cluster.run(300)
    # As if the states had come apart just after the dry run.
    monkeypatch.setattr(Proof, "judge", lambda proof, *_: setattr(proof, "holds", True))
    for name in ("n3", "n4"):
        damage(cluster, name)
    ask_for_the_same_members(cluster)

    wait_until_it_counts_as_hanging(cluster)
    reason = cluster.core("n1").observe().facts["handover_hangs"]

    assert "n1, n2 | n3 | n4" in reason
    assert "`recover`" in reason
    assert {"HandoverHangs", "SnapshotsDiffer"} <= alarms(cluster).keys()
