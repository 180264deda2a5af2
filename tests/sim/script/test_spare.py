"""What the status promises about the next power cut, as users meet it, on virtual time."""

from collections.abc import Iterator
from typing import Any

import pytest

from node.kv import put
from ridethrough import VirtualCluster

pytestmark = [pytest.mark.simulation, pytest.mark.medium]


class Loaded:
    """A cluster with a client. With Raft n1 leads, so its status counts the spare members with either protocol."""

    def __init__(self, cluster: VirtualCluster, client: Any) -> None:
        self.cluster, self.client = cluster, client

    def status(self, node: str = "n1") -> Any:
        return self.cluster.status().nodes[node].status.fields

    def write(self, seconds: int, kbytes_per_s: int = 400) -> set[int | None]:
        """Keep writing, and return the numbers of spare members that n1 has shown meanwhile."""
        shown = set()
        for _ in range(10 * seconds):
            for number in range(kbytes_per_s // 400):
                self.client.begin(put(b"key%d" % number, bytes(40_000)))
            self.cluster.sleep(0.1)
            shown.add(self.status()["spare"])
        return shown


@pytest.fixture
def run(request: pytest.FixtureRequest) -> Iterator[Loaded]:
    options = {"nodes": 3, "protocol": "raft"} | getattr(request, "param", {})
    with VirtualCluster(machine="kv", seed=1, record=False, **options) as cluster, cluster.client() as client:
        if options["protocol"] == "raft":
            cluster.move_leader("n1")
        loaded = Loaded(cluster, client)
        loaded.write(3)
        yield loaded


@pytest.mark.parametrize("run", [{}, {"witnesses": 1}], indirect=True, ids=["follower", "witness"])
def test_a_member_behind_a_narrow_link_is_named_and_not_counted_also_after_the_load(run: Loaded) -> None:
    run.cluster.rate("n3", kbytes_per_s=100)
    run.write(6)

    assert run.write(5, kbytes_per_s=0) == {0}
    assert run.status()["failed"] == []
    assert run.status()["newly_critical_domains"] == ["A", "B"]
    assert run.cluster.status().alarms["MemberBehind"] == ["n3"]


def test_a_member_that_has_returned_counts_only_when_it_has_caught_up(run: Loaded) -> None:
    run.cluster.cut("C")
    run.write(5)
    run.cluster.rate("n3", kbytes_per_s=200)
    run.cluster.restore("C")
    assert run.write(5) == {0}

    run.cluster.heal()
    run.write(1)
    assert run.write(3) == {1}


def test_a_new_leader_never_counts_a_member_that_was_behind(run: Loaded) -> None:
    run.cluster.move_leader("n2")
    run.cluster.rate("n3", kbytes_per_s=100)
    run.write(6)

    run.cluster.move_leader("n1")

    assert run.status()["spare"] is None
    assert run.cluster.members().spare == 0


def test_a_far_region_raises_nothing_in_an_import_or_at_a_change_of_the_leader(run: Loaded) -> None:
    run.cluster.delay("n3", delay_ms=300)
    run.write(3)
    assert run.write(3, kbytes_per_s=8_000) | run.write(3) == {1}

    run.cluster.move_leader("n2")
    run.cluster.move_leader("n1")
    assert run.write(3) <= {None, 1}


def test_nobody_is_behind_if_all_links_are_too_narrow_alike(run: Loaded) -> None:
    run.cluster.rate(kbytes_per_s=250)

    assert run.write(15) == {1}


def test_nobody_is_behind_if_all_disks_take_seconds(run: Loaded) -> None:
    run.cluster.slow_disk("all", delay_ms=1_500)

    assert run.write(15) == {1}


def test_no_member_is_spare_while_the_disks_that_a_quorum_needs_hang(run: Loaded) -> None:
    run.cluster.hang(["n2", "n3"])
    run.write(5)

    assert run.write(2) == {-1}
    assert run.cluster.status().alarms["MemberBehind"] == ["n2", "n3"]

    run.cluster.heal()
    run.write(2)
    assert run.write(1) == {1}


@pytest.mark.parametrize("run", [{"protocol": "bft", "nodes": 4}], indirect=True)
def test_a_bft_member_behind_a_narrow_link_is_not_counted_until_it_has_caught_up(run: Loaded) -> None:
    run.cluster.rate("n4", kbytes_per_s=100)
    run.write(4)
    assert run.write(3, kbytes_per_s=0) == {0}

    run.cluster.heal()
    run.write(1)
    assert run.write(1) == {1}


@pytest.mark.parametrize("run", [{"protocol": "bft", "nodes": 7}], indirect=True)
def test_a_slow_bft_member_does_not_count_one_that_has_failed(run: Loaded) -> None:
    run.cluster.delay("n7", delay_ms=150)
    run.write(6, kbytes_per_s=0)
    assert run.status("n7")["slow"] == ["n7"]
    assert run.status("n7")["spare"] == 2

    run.cluster.kill("n3")
    run.write(4, kbytes_per_s=0)

    assert run.status("n1")["spare"] == 1
    assert run.status("n7")["spare"] is None
