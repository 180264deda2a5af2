"""What only a cluster on virtual time promises."""

import inspect
import os
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
import trio

from ridethrough import ClusterError, Consistency, LocalCluster, VirtualCluster, kv, read_history
from sim.script import virtual_world

ROOT = Path(__file__).parents[3]


def story(seed, protocol="raft", between=lambda cluster: None):
    with VirtualCluster(nodes=4, protocol=protocol, machine="kv", seed=seed) as cluster:
        clients = [cluster.client(), cluster.client()]
        cluster.delay({"n1", "n2", "n3"}, delay_ms=1, jitter_ms=3)
        for step in range(4):
            for client in clients:
                client.begin(kv.append(b"key", b"%d" % step))
            between(cluster)
            cluster.partition(cluster.leader())
            cluster.sleep(0.3)
            cluster.heal_partitions()
        return cluster.trace_hash


def python(*words, folder, **variables):
    environment = {**os.environ, "PYTHONPATH": str(ROOT), **variables}
    return subprocess.run([sys.executable, *words], cwd=folder, env=environment, capture_output=True, text=True, timeout=120)


@pytest.mark.process
def test_a_seed_gives_the_same_trace_in_a_process_with_another_hash_seed(tmp_path):
    program = f"from ridethrough import VirtualCluster, kv\n{inspect.getsource(story)}\nprint(story(3), story(3, 'bft'))"

    done = python("-c", program, folder=tmp_path, PYTHONHASHSEED="77")

    assert done.stdout.split() == [story(3), story(3, "bft")], done.stderr
    assert story(4) != story(3)


def test_looking_and_other_loops_do_not_change_a_run():
    stop = threading.Event()

    async def draw_from_trios_generator():
        while not stop.is_set():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep, 0.001)
                nursery.start_soon(trio.sleep, 0.001)

    thread = threading.Thread(target=trio.run, args=[draw_from_trios_generator])
    thread.start()
    try:
        with VirtualCluster(nodes=3, machine="kv") as other, other.client():
            disturbed = story(3, between=lambda cluster: (cluster.status(), cluster.verify(), other.sleep(0.2)))
    finally:
        stop.set()
        thread.join()

    assert disturbed == story(3)


@pytest.fixture
def cluster():
    with VirtualCluster(nodes=3, machine="kv") as cluster:
        yield cluster


def test_time_stands_still_between_calls(cluster):
    write = cluster.client().begin(kv.put(b"key", b"value"))
    began = cluster.now()

    time.sleep(0.05)
    assert (cluster.now(), write.done) == (began, False)

    cluster.sleep(2)
    assert (cluster.now(), write.done) == (pytest.approx(began + 2), True)


def test_a_loop_that_only_polls_the_status_sees_an_election(cluster):
    cluster.kill(cluster.leader())

    assert any(cluster.status().leader for _ in range(1000))


# A signal to the simulation's thread does not wake the caller. Nor does one that reaches the caller just before it blocks.
@pytest.mark.parametrize("receiver", [threading.main_thread, threading.current_thread], ids=["caller", "simulation"])
def test_the_cluster_goes_on_after_an_interrupt(cluster, receiver):
    async def interrupt_and_wait(_):
        signal.pthread_kill(receiver().ident, signal.SIGINT)
        await trio.sleep_forever()

    client = cluster.client()
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores the signal
    try:
        with pytest.raises(KeyboardInterrupt):
            client.run(interrupt_and_wait)
    finally:
        signal.signal(signal.SIGINT, before)

    assert client.submit(kv.put(b"key", b"value")).index


def test_it_has_the_methods_and_arguments_of_a_local_cluster():
    def parameters(member):
        return [(one.name, one.kind, one.default) for one in inspect.signature(member).parameters.values()]

    for name in ["__init__", *(name for name in dir(LocalCluster) if not name.startswith("_"))]:
        real, virtual = getattr(LocalCluster, name), getattr(VirtualCluster, name)
        assert isinstance(virtual, property) if isinstance(real, property) else parameters(real) == parameters(virtual), name


@pytest.mark.parametrize("use", [lambda one: one.http_url("n1"), lambda one: one.backup("x"), lambda one: one.address])
def test_what_needs_real_processes_says_so(cluster, use):
    with pytest.raises(ClusterError, match="LocalCluster"):
        use(cluster)


def test_settings_reach_the_nodes():
    with VirtualCluster(nodes=3, machine="kv", settings={"timing": {"election_ms": 2000}}) as cluster:
        killed = cluster.kill(cluster.leader())
        cluster.leader()

        assert cluster.now() - killed.killed_at / 1e6 > 1.9


def test_a_misspelt_setting_is_refused():
    with pytest.raises(ClusterError, match="election_ms"):
        VirtualCluster(settings={"timing": {"election": 1}})


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_a_feed_works_with_the_newest_model(protocol):
    with VirtualCluster(protocol=protocol) as cluster, cluster.feed() as feed:
        feed.observe("Anna", "Brazil")

        assert feed.rank("Anna", k=1).items == ["Brazil"]
        assert cluster.verify().checks["answers_match"].passed


def test_a_new_member_counts_for_its_domain(cluster):
    cluster.add("A")
    cluster.add("A")
    cluster.sleep(1)

    assert cluster.status().nodes[cluster.leader()].status.fields["critical_domains"] == ["A"]


@pytest.mark.medium
def test_a_bft_committee_is_replaced_while_one_client_goes_on_writing():
    with VirtualCluster(protocol="bft", machine="kv") as cluster:
        client = cluster.client()
        client.submit(kv.append(b"key", b"a"))

        assert cluster.replace("n1", new_key=True).names == ["n2", "n3", "n4", "n5"]
        client.submit(kv.append(b"key", b"b"))
        assert cluster.add(count=3).spare == 2
        assert cluster.remove("n2", "n3", "n4").names == ["n5", "n6", "n7", "n8"]
        client.submit(kv.append(b"key", b"c"))

        assert client.query(kv.get(b"key"), Consistency.LINEARIZABLE).result.endswith(b"abc")
        assert cluster.verify()
        with pytest.raises(ClusterError, match="unchanged"):
            cluster.remove("n5")


def test_a_bft_member_rejoins():
    with VirtualCluster(protocol="bft", machine="kv") as cluster:
        cluster.client().submit(kv.put(b"key", b"value"))

        assert cluster.replace("n2").spare == 1
        assert cluster.verify()


@pytest.mark.medium
def test_a_bft_member_may_catch_up_slowly_behind_a_narrow_link():
    with VirtualCluster(protocol="bft", machine="kv") as cluster, cluster.client() as client:
        cluster.kill("n4")
        for _ in range(10):
            written = client.submit(kv.put(b"key", bytes(60_000)))
        cluster.rate(None, "n4", kbytes_per_s=20, one_way=True)
        cluster.start("n4")
        cluster.sleep(10)

        assert cluster.status().nodes["n4"].applied_index < written.index
        assert cluster.verify()


def test_a_long_run_keeps_a_bounded_trace_with_its_faults(tmp_path, monkeypatch):
    monkeypatch.setattr(virtual_world, "KEPT_MOMENTS", 200)

    with VirtualCluster(tmp_path, nodes=3, machine="kv") as cluster:
        cluster.client(name="Anna").submit(kv.put(b"key", b"value"))
        cluster.slow_disk("n2", delay_ms=1)
        cluster.sleep(10)

    assert len(cluster._world.trace.moments) < 1000
    assert "slow_disk" in (tmp_path / "lanes.html").read_text()
    assert [operation.client for operation in read_history(tmp_path / "history.jsonl")] == ["Anna"]


@pytest.mark.process
def test_a_failing_test_shows_its_seed_and_its_picture(tmp_path):
    (tmp_path / "test_it.py").write_text(
        "import pytest\n"
        "@pytest.mark.virtual_cluster(nodes=3, machine='kv')\n"
        "def test_it(virtual_cluster):\n"
        "    assert len(virtual_cluster.nodes) != 3\n"
    )
    options = ["-p", "ridethrough.pytest_plugin", "--virtual-seed=41", "--tb=no", f"--basetemp={tmp_path / 'kept'}"]

    done = python("-m", "pytest", *options, folder=tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")

    [picture] = re.findall(r"seed=41.* (/\S+\.html)", done.stdout)
    assert "RequestVote" in Path(picture).read_text()
