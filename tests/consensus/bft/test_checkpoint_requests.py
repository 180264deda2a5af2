"""The replicas get a certified checkpoint when they ask for one, and their journals then need no older batch."""

from dataclasses import replace

import pytest
from bft_replicas import NAMES, TIMING
from bft_solo import BLOCK, Solo
from changing_replicas import ChangingCluster
from idle_cores import RESTING, SECOND, IdleCores

from consensus.bft.block import ENDING_VERSION
from consensus.bft.certificates import decode_checkpoint
from consensus.bft.demand import leftovers, requests
from consensus.bft.messages import Batch, CheckpointVote
from consensus.bft.storage import records

ON_DEMAND = replace(TIMING, on_demand_height=1, snapshot_bytes=8 << 20, probe=0)
"""No checkpoint comes by itself."""


class Cluster(ChangingCluster):
    def __init__(self, **timing):
        super().__init__(timing=replace(ON_DEMAND, **timing))
        self.write("n1")
        self.run_until(lambda: self.core("n1").observe().facts["resting"])
        self.index = self.core("n1").observe().commit_index

    def ask_for_checkpoint(self, names=None):
        for name in names or self.replicas:
            replica = self.replicas[name]
            replica.core.request_checkpoint(self.index, self.now, replica._out)
            replica._carry_out(self.now)

    def await_checkpoint(self, milliseconds=500):
        self.run_until(lambda: all(self.certified(name) > self.index for name in self.replicas), milliseconds)

    def certified(self, name):
        return self.core(name).observe().certified_snapshot

    def batches(self, name):
        return [data for kind, data in self.core(name).state_records() if kind == records.BATCH]


@pytest.mark.parametrize("dead", [(), *((name,) for name in NAMES)])
def test_a_resting_chain_gets_a_checkpoint_after_which_no_journal_needs_a_batch(dead):
    cluster = Cluster()
    cluster.stop(*dead)
    assert all(cluster.batches(name) for name in cluster.replicas)

    cluster.ask_for_checkpoint()
    cluster.await_checkpoint()

    assert not any(cluster.batches(name) for name in cluster.replicas)


def test_late_and_repeated_requests_lead_to_no_second_checkpoint():
    cluster = Cluster()

    for name in (*NAMES, *NAMES):
        cluster.ask_for_checkpoint([name])
        cluster.run(100)

    assert len(cluster.roots) == 1


def test_one_request_neither_makes_a_checkpoint_nor_ends_the_rest():
    cluster = Cluster()

    cluster.ask_for_checkpoint(["n4"])
    cluster.run(500)

    assert not cluster.roots
    assert cluster.core("n1").observe().facts["resting"]


def test_the_switch_outlasts_a_blackout_after_which_a_member_stays_dark():
    cluster = Cluster()
    cluster.stop(*NAMES)
    for name in NAMES[:3]:
        cluster.boot(name)

    cluster.ask_for_checkpoint()

    cluster.await_checkpoint(1000)


def test_a_member_that_has_missed_the_votes_gets_the_certificate():
    cluster = Cluster()
    cluster.drops = lambda source, dest, message: "n4" in (source, dest) and type(message) is CheckpointVote

    cluster.ask_for_checkpoint()

    cluster.await_checkpoint()


def test_a_checkpoint_that_gets_no_certificate_is_requested_again(monkeypatch):
    monkeypatch.setattr(requests, "CERTIFIED_WITHIN_US", 300_000)
    cluster = Cluster()
    for name in NAMES:
        monkeypatch.setattr(cluster.core(name).ledger.transfer.checkpoints, "taken", lambda meta: None)
    cluster.ask_for_checkpoint()
    cluster.run(200)
    assert cluster.roots

    monkeypatch.undo()

    cluster.await_checkpoint()


def test_an_idle_log_gets_one_checkpoint_as_soon_as_the_usual_rounds_would_give_it_one():
    cluster = Cluster(idle_heights=50)

    cluster.await_checkpoint(50 * ON_DEMAND.idle // 1000 + 200)
    cluster.run(2500)

    assert len(cluster.roots) == 1


def test_the_next_committee_switches_again_and_older_clients_can_read_the_handover():
    cluster = Cluster()
    cluster.change("n1", "n2", "n3", "n5")
    cluster.stop("n4")
    cluster.write("n1")
    cluster.index = cluster.core("n1").observe().commit_index

    cluster.ask_for_checkpoint()

    cluster.await_checkpoint()
    header = decode_checkpoint(cluster.core("n1").lineage.handovers[0]).header
    assert header[3] == ENDING_VERSION  # after the three bytes that begin a long array
    assert cluster.core("n1").observe().facts["on_demand"]


def test_a_member_that_does_not_lead_drops_a_batch_that_no_leader_has():
    cores = IdleCores([RESTING] * 4)
    cores.wait(SECOND)
    cores.tell("n2", "resign")
    cores.tell("n2", "receive", "n4", Batch("n4", BLOCK, b"user 7"))
    assert any(b"user 7" in data for _, data in cores.cores["n2"].state_records())

    cores.wait(leftovers.KEPT_US + SECOND)

    assert not any(b"user 7" in data for _, data in cores.cores["n2"].state_records())


def test_a_restart_before_the_next_segment_does_not_bring_the_older_batches_back(monkeypatch):
    cluster = Cluster()
    monkeypatch.setattr(cluster.replicas["n1"]._gate, "rotate", lambda *arguments: None)
    cluster.ask_for_checkpoint()
    cluster.await_checkpoint()

    cluster.stop("n1")
    cluster.boot("n1")

    assert not cluster.batches("n1")


def test_a_batch_in_a_fetched_state_is_not_proposed_again_after_a_restart():
    solo = Solo()
    one = solo.block(solo.genesis, 1, [b"ordered"])
    ordered, waiting = (records.batch("n2", BLOCK, payload) for payload in (b"ordered", b"waiting"))

    replayed = records.replay([ordered, waiting, (records.BLOCK, one.encoded), (records.BASE, one.encoded)], solo.genesis)

    assert replayed.batches == [("n2", BLOCK, b"waiting")]
