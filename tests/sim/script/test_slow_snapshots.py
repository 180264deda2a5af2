"""A node that needs a snapshot gets it over links on which each piece takes seconds."""

from itertools import count, islice
from random import Random

import pytest

from node.kv import put
from ridethrough import VirtualCluster

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

KEYS = 80
VALUE_BYTES = 50_000
WRITES = 480
"""These are more than a Raft leader keeps in memory for a follower that is behind."""
KBYTES_PER_S = 250
TRANSFER_S = KEYS * VALUE_BYTES / (1000 * KBYTES_PER_S)


@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 3), ("bft", 4)])
def test_a_snapshot_takes_little_longer_than_its_bytes_need_on_a_narrow_link(protocol, nodes):
    settings = {"storage": {"snapshot_bytes": 2 << 20}}
    cluster = VirtualCluster(nodes=nodes, domains=nodes, protocol=protocol, machine="kv", seed=1, record=False, settings=settings)
    with cluster, cluster.client() as client:
        cluster.kill("n1")
        rng = Random(1)
        writes = (put(b"key-%d" % (number % KEYS), rng.randbytes(VALUE_BYTES)) for number in count())
        for write in islice(writes, WRITES):
            client.submit(write)
        # A BFT member fetches the entries after the snapshot at the same time, so end with a snapshot and leave few of those.
        snapshot_index = client.status("n2")["snapshot_index"]
        while client.status("n2")["snapshot_index"] == snapshot_index:
            client.submit(next(writes))
        cluster.rate(kbytes_per_s=KBYTES_PER_S)

        cluster.start("n1")

        cluster.sleep(TRANSFER_S / 4)
        assert client.status("n1")["snapshot_index"] == 0
        cluster.sleep(TRANSFER_S)
        assert client.status("n1")["snapshot_index"] > WRITES / 2
