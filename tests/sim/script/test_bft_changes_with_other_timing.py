"""Dry runs and consents are counted in blocks, so a change must also work where blocks are very rare or very frequent."""

import pytest
import trio

from ridethrough import ClusterError, VirtualCluster, kv

pytestmark = [pytest.mark.medium, pytest.mark.simulation]


def bft(**timing):
    return VirtualCluster(protocol="bft", machine="kv", seed=1, record=False, settings={"timing": timing})


@pytest.mark.parametrize("timing", [{"idle_ms": 60_000}, {"round_ms": 30_000}])
def test_long_waits_in_the_settings_slow_down_neither_a_change_nor_giving_it_up(timing):
    with bft(**timing) as cluster:
        cluster.client().submit(kv.put(b"key", b"value"), deadline_s=60)
        began = cluster.now()

        with pytest.raises(ClusterError, match="the members are unchanged"):
            cluster.add(wait=0.05)
        cluster.add()

        assert len(cluster.nodes) == 5
        assert cluster.now() - began < 25


def test_the_consent_of_a_distant_member_does_not_expire_on_its_way_under_load():
    async def write(client):
        while True:
            await client.submit(kv.put(b"key", b"value"), deadline_s=100)

    async def begin(client):
        trio.lowlevel.spawn_system_task(write, client)

    with bft() as cluster:
        cluster.disconnect("clients", "n1")
        cluster.delay("n2", delay_ms=100)
        cluster.client().run(begin)
        cluster.sleep(1)

        cluster.replace("n1", new_key=True, wait=5)

        assert "n1" not in cluster.nodes


def test_a_member_that_has_restarted_assumes_the_longest_consent():
    with bft() as cluster:
        cluster.sleep(2)
        assert cluster.client().status("n1")["facts"]["consents_end_height"] == 0

        cluster.kill("n1")
        cluster.start("n1")
        cluster.sleep(1)

        assert cluster.client().status("n1")["facts"]["consents_end_height"] > 256
