"""Tests of a node's metrics for Prometheus."""

import re
import threading
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from node.io.monitoring.metrics import FSYNC_BUCKETS, Metrics, samples
from node.kv import KvMachine, put
from node.protocol import Code, Submit
from node.requests.writes import WriteBatcher
from node.state.state import ReplicatedState

STATUS: dict[str, Any] = {
    "facts": {"handover_hangs": None, "snapshots_differ": None},
    "disk_scarce": False,
    "on_battery": False,
    "silent": [],
    "missed": [],
    "slow": [],
    "behind": [],
    "round_trip_us": 400,
    "sync_us": 300,
    "timeout_us": 120_000,
    "slow_disks": False,
    "slow_links": False,
    "timing_advice": {},
    "spare": 1,
    "critical_domains": ["A"],
    "newly_critical_domains": [],
    "node": "n1",
    "role": "leader",
    "term": 3,
    "leader": "n1",
    "commit_index": 120,
    "applied_index": 119,
    "durable_index": 121,
    "first_index": 5,
    "last_index": 122,
    "lost_up_to_index": 0,
    "rolled_back_from_index": 0,
    "conflict_index": 0,
    "digest_agreed_index": None,
    "age_us": 250_000,
    "fresh_us": 1_000_000,
    "tier": "fresh",
    "quarantined": None,
    "replay_problem": None,
    "sessions": 2,
    "commands_applied": 9000,
    "snapshot_index": 100,
    "journal_bytes": 4096,
    "queries_waiting": 1,
    "queries_answered": 70,
    "match_index": {"n2": 118, "n3": 0},
    "storage_stalled": False,
    "disk_free_bytes": 1 << 30,
    "disk_reserved_bytes": 1 << 25,
    "disk_full": False,
    "writes_refused_for_space": False,
    "surge_percent": 0,
    "votes": 900,
    "faded_votes": 40,
    "usage": {
        "users": {"used": 900, "limit": 1000, "makes_room": False, "expired": 0},
        "items": {"used": 50, "limit": 50, "makes_room": True, "expired": 7},
        "bytes": {"used": 1 << 20, "limit": 4 << 20, "makes_room": False, "expired": 0},
    },
    "uptime_us": 60_000_000,
    "longest_turn_us": 20_000,
    "connection_bytes": 70_000,
    "connection_bytes_peak": 90_000,
}


def value(metrics: Metrics, name: str, **labels: str) -> float | None:
    return metrics.registry.get_sample_value(f"ridethrough_{name}", labels)


def test_metrics_of_a_status_have_times_in_seconds_and_flags_as_0_or_1() -> None:
    metrics = Metrics("n1", "c0ffee01", process=False)
    metrics.update(STATUS)
    assert value(metrics, "server_info", node="n1", cluster="c0ffee01") == 1
    assert value(metrics, "server_has_leader") == 1
    assert value(metrics, "server_is_leader") == 1
    assert value(metrics, "server_proposals_committed_total") == 120
    assert value(metrics, "server_proposals_applied_total") == 119
    assert (value(metrics, "model_votes_total"), value(metrics, "model_faded_votes_total")) == (900, 40)
    assert value(metrics, "server_commands_applied_total") == 9000
    assert value(metrics, "server_state_age_seconds") == 0.25
    assert value(metrics, "server_quarantined") == 0
    assert value(metrics, "server_fresh") == 1
    assert value(metrics, "server_match_index", peer="n2") == 118
    assert [value(metrics, "server_role", role=role) for role in ("leader", "follower")] == [1, 0]
    assert value(metrics, "server_digest_agreed_index") is None


def test_users_items_and_bytes_are_shown_with_their_limits() -> None:
    metrics = Metrics(process=False)

    metrics.update(STATUS)

    assert (value(metrics, "model_users"), value(metrics, "model_max_users")) == (900, 1000)
    assert (value(metrics, "model_items"), value(metrics, "model_max_items")) == (50, 50)
    assert (value(metrics, "model_bytes"), value(metrics, "model_max_bytes")) == (1 << 20, 4 << 20)


def test_expired_ids_are_counted() -> None:
    metrics = Metrics(process=False)

    metrics.update(STATUS)

    assert (value(metrics, "model_expired_users_total"), value(metrics, "model_expired_items_total")) == (0, 7)


def test_only_limits_that_refuse_data_have_a_full_ratio() -> None:
    metrics = Metrics(process=False)

    metrics.update(STATUS)

    limits = ("max_users", "max_items", "max_state_bytes")
    assert [value(metrics, "model_full_ratio", limit=limit) for limit in limits] == [0.9, None, 0.25]


def test_unknown_values_have_no_metric() -> None:
    metrics = Metrics(process=False)
    assert value(metrics, "server_has_leader") is None, "nothing is known before the first update"
    metrics.update({**STATUS, "role": "follower", "leader": None, "age_us": None, "quarantined": "differs", "tier": "stale"})
    assert value(metrics, "server_has_leader") == 0
    assert value(metrics, "server_is_leader") == 0
    assert value(metrics, "server_state_age_seconds") is None
    assert value(metrics, "server_quarantined") == 1
    assert value(metrics, "server_fresh") == 0
    assert value(metrics, "server_match_index", peer="n2") is None


def test_a_replica_that_does_not_answer_has_no_metrics_that_could_raise_an_alarm() -> None:
    metrics = Metrics(process=False)
    nothing = metrics.render()
    metrics.update({**STATUS, "leader": None})
    assert b"server_has_leader 0.0" in metrics.render()
    metrics.update({})
    assert metrics.render() == nothing


def test_each_change_of_leader_is_counted_once() -> None:
    metrics = Metrics(process=False)
    for leader, term in [(None, 1), ("n1", 1), ("n1", 1), (None, 2), ("n1", 1), ("n2", 2), ("n2", 3)]:
        metrics.leader(leader, term)
    metrics.event("role", {"role": "follower", "leader": "n2", "term": 3})
    metrics.update({**STATUS, "leader": "n2", "term": 3})
    assert value(metrics, "server_leader_changes_seen_total") == 3


def test_the_histogram_of_fsync_times_has_the_buckets_of_etcd_and_finer_ones() -> None:
    assert FSYNC_BUCKETS[4:] == tuple(0.001 * 2**n for n in range(14))
    metrics = Metrics(process=False)
    for seconds in (0.000_1, 0.003, 20.0):
        metrics.fsync(seconds)
    name = "disk_wal_fsync_duration_seconds"
    assert value(metrics, f"{name}_bucket", le="0.000125") == 1
    assert value(metrics, f"{name}_bucket", le="0.004") == 2
    assert value(metrics, f"{name}_bucket", le="8.192") == 2
    assert value(metrics, f"{name}_count") == 3


def test_events_update_the_metrics_that_belong_to_them() -> None:
    metrics = Metrics(process=False)
    metrics.event("snapshot", {"index": 7, "bytes": 500})
    metrics.event("snapshot", {"index": 9, "bytes": 700})
    metrics.event("diverged", {"node": "n2"})
    metrics.event("installed")
    assert value(metrics, "disk_snapshot_bytes") == 700
    assert value(metrics, "disk_snapshots_total") == 2
    assert value(metrics, "server_divergences_total") == 1
    assert value(metrics, "server_events_total", event="installed") == 1


def test_round_trips_connections_clients_and_queries_are_recorded() -> None:
    metrics = Metrics(process=False)
    metrics.peer_round_trip("n2", 0.0015)
    metrics.peer_connected("n2", True)
    metrics.clients(4)
    metrics.query("client", "any", "ok", 0.0004)
    assert value(metrics, "network_peer_round_trip_time_seconds_bucket", peer="n2", le="0.0016") == 1
    assert value(metrics, "network_peer_connected", peer="n2") == 1
    assert value(metrics, "network_clients") == 4
    assert value(metrics, "queries_total", via="client", consistency="any", outcome="ok") == 1


def test_a_removed_peer_does_not_stay_in_the_metrics_as_unconnected() -> None:
    metrics = Metrics(process=False)
    metrics.peer_connected("n2", False)
    metrics.peer_connected("n2", None)
    assert value(metrics, "network_peer_connected", peer="n2") is None
    metrics.peer_connected("n3", None)  # it was never reached


def test_two_nodes_in_one_process_have_separate_metrics() -> None:
    one, other = Metrics(process=False), Metrics(process=False)
    one.fsync(0.001)
    assert value(other, "disk_wal_fsync_duration_seconds_count") == 0


def test_no_update_is_lost_while_metrics_are_rendered_in_another_thread() -> None:
    metrics = Metrics(process=False)

    def note() -> None:
        for number in range(2000):
            metrics.fsync(0.001)
            metrics.leader("n1", number)
            metrics.update({**STATUS, "term": number})

    threads = [threading.Thread(target=note) for _ in range(2)]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        metrics.render()
    for thread in threads:
        thread.join()
    assert value(metrics, "disk_wal_fsync_duration_seconds_count") == 4000


def _documented() -> list[str]:
    page = Path(__file__).parents[4] / "docs" / "reference" / "metrics.md"
    return re.findall(r"^\| `(ridethrough_\w+)", page.read_text(encoding="utf-8"), re.MULTILINE)


@pytest.mark.parametrize("process", [True, False])
def test_the_text_parses_and_the_reference_lists_every_metric(process: bool) -> None:
    metrics = Metrics("n1", "c0ffee01", process=process)
    metrics.update({**STATUS, "digest_agreed_index": 90})
    families = list(text_string_to_metric_families(metrics.render().decode()))
    ours = [
        f"{family.name}_total" if family.type == "counter" else family.name
        for family in families
        if family.name.startswith("ridethrough_")
    ]
    assert sorted(ours) == sorted(_documented())
    assert any(family.name.startswith("process_") for family in families) == process
    assert not [family.name for family in families if family.name.endswith("_created")]


def test_the_metrics_of_pending_and_failed_proposals_count():
    batcher = WriteBatcher("n1", ReplicatedState(KvMachine()), 20, 0)
    good = put(b"a", b"b")
    batcher.submit(1, Submit(session=1 << 40, low=0, seqs=[1, 2, 3], commands=[good, bytes(21), good]), "client/a")
    batcher.refuse(Code.NOT_LEADER, "another node leads")
    assert batcher.refused_commands == {"bad_command": 1, "not_leader": 2}
    found = samples({"commands_refused": batcher.refused_commands, "last_index": 9, "applied_index": 6})
    assert found["ridethrough_server_proposals_failed"] == [1, 2]
    assert found["ridethrough_server_proposals_pending"] == [3]
