"""Real nodes and clients on links whose round trips take seconds."""

import pytest

from ridethrough import LocalCluster, kv

pytestmark = [pytest.mark.slow, pytest.mark.process]


def test_nodes_and_a_new_client_connect_and_write_at_round_trips_of_seconds() -> None:
    with LocalCluster(nodes=3, machine="kv", record=False) as cluster:
        cluster.delay(delay_ms=1100)
        cluster.delay("clients", cluster.nodes, delay_ms=1100)

        cluster.client().submit(kv.put(b"key", b"value"), deadline_s=180)

        assert len(cluster.members().members) == 3
