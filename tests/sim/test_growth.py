"""Tests that costs grow no faster than the work. They count bytes, objects and executed lines, never time.

tests/node/io/disk/test_file_disk.py does the same for archived segments, and tests/sim/script for closed clients."""

import gc
from collections import Counter

import pytest
from work import lines_executed

from consensus import wire
from consensus.bft.messages import ReadReply
from consensus.bft.storage.tree import TreeBlock
from node.kv import KvMachine
from ridethrough import VirtualCluster, kv, run_drill
from sim.scenario.scenario import Workload
from sim.workload.kv import LONG_LIST_BYTES, KvMix


def play(turns):
    """Let clients work on one store, in the given order. Yields (client, what it asked, the result)."""
    machine, mixes = KvMachine(), {name: KvMix(Workload(machine="kv"), name, seed=1) for name in turns}
    for name in turns:
        ask = mixes[name].next()
        result = machine.query(ask.query) if ask.command is None else machine.apply([ask.command])[0]
        mixes[name].told(ask, result)
        yield name, ask, result


def test_the_results_of_a_key_value_load_do_not_grow_with_its_length():
    longest = max(len(result) for _, _, result in play("abc" * 5000))

    assert LONG_LIST_BYTES <= longest < LONG_LIST_BYTES + 100


def test_a_slow_client_works_on_the_same_lists_as_a_quick_one():
    """Otherwise their operations would stop conflicting, and the checks would find less the longer a drill lasts."""
    last = list(play(("q" * 10 + "s") * 1500))[-1000:]

    quick, slow = ({ask.key for name, ask, _ in last if name == client} for client in "qs")

    assert len(slow & quick) > 2, "more than the two registers"
    assert len(slow - quick) <= 2, "at most the list before each of the two current ones"


@pytest.mark.slow
def test_the_history_of_a_drill_grows_with_its_length_and_no_faster(tmp_path):
    def bytes_a_write(seconds):
        scenario = {
            "name": "long",
            "seconds": seconds,
            "cluster": {"nodes": 3},
            "workload": {"machine": "kv", "keys": 2, "per_s": 400},  # so that the first list is long after two seconds
            "cuts": [{"domain": "A", "at_s": 2, "dark_s": 1}],
        }
        result = run_drill(scenario, world="virtual", seed=1, out=tmp_path / str(seconds))
        assert result.passed
        return (result.folder / "history.jsonl").stat().st_size / result.acknowledged_writes

    assert bytes_a_write(18) < 1.25 * bytes_a_write(6)


@pytest.mark.medium
def test_an_idle_bft_link_carries_hardly_more_in_a_larger_cluster():
    def bytes_on_a_link(nodes):
        sent = Counter()
        with VirtualCluster(nodes=nodes, protocol="bft", machine="kv") as cluster:
            cluster.sleep(1)
            cluster.drop(when=lambda sender, receiver, message: sent.update({type(message): len(wire.encode(message))}))
            cluster.sleep(2)
        assert sent[ReadReply]
        return sent.total() / (nodes * (nodes - 1))

    assert bytes_on_a_link(16) < 1.2 * bytes_on_a_link(7)


@pytest.mark.medium
def test_bft_nodes_hold_the_blocks_of_two_checkpoints_however_long_they_run():
    def blocks_in_memory():
        gc.collect()
        return sum(type(one) is TreeBlock for one in gc.get_objects())

    others, counts = blocks_in_memory(), []
    settings = {"storage": {"snapshot_bytes": 65536}}  # a checkpoint every 30 writes or so
    with VirtualCluster(nodes=4, protocol="bft", machine="kv", settings=settings) as cluster, cluster.client() as client:
        for _ in range(20):
            for _ in range(15):
                client.submit(kv.put(b"key", bytes(1000)))
            counts.append(blocks_in_memory() - others)

    assert 0 < max(counts[10:]) < 1.2 * max(counts[:10])


@pytest.mark.medium
@pytest.mark.parametrize("new_clients", [False, True], ids=["one client", "a client for each write"])
def test_a_write_of_a_script_costs_no_more_after_many_others(new_clients):
    def write(times):
        for number in range(times):
            client = cluster.client() if new_clients else first
            client.submit(kv.put(b"key", b"%d" % number))
            if new_clients:
                client.close()

    with VirtualCluster(nodes=3, machine="kv") as cluster, cluster.client() as first:
        write(5)
        early = lines_executed(write, 20)
        write(200)
        late = lines_executed(write, 20)

    assert late < 1.3 * early
