"""Follows docs/how-to/run-on-several-machines.md on hosts with networks and folders of their own. One host is lost and replaced.
Skipped where namespaces are not available."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from real_node import wait_until
from several_hosts import MARKS, Hosts

pytestmark = MARKS

WRITE = """
import sys
from node import Consistency
from node.io.client import SyncFeed
with SyncFeed("clusters/production/clients/default") as feed:
    if sys.argv[1:]:
        feed.observe("Anna", sys.argv[1])
    print(feed.rank("Ben", k=3, consistency=Consistency.LINEARIZABLE).items)
"""


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    with closing(Hosts(tmp_path, "hosts")) as hosts:
        yield hosts


def test_three_hosts_are_set_up_as_the_page_says_and_a_lost_one_is_replaced(hosts: Hosts) -> None:
    hosts.operate(hosts.command("ridethrough cluster deploy clusters/production"))
    hosts.operate("cd clusters/production\n" + hosts.command("scp -r nodes/n"))
    for number in (1, 2, 3):
        hosts.start(number)
    hosts.operate(hosts.command("rm -r clusters/production"))
    assert "first" in hosts.operate(f"python -c '{WRITE}' first")
    hosts.operate("cd clusters/production/clients/default\n" + hosts.command("curl --cacert"))

    hosts.end(2)
    assert "second" in hosts.operate(f"python -c '{WRITE}' second")
    printed = hosts.operate(hosts.command("ridethrough cluster replace n2"))
    hosts.operate(next(line for line in printed.splitlines() if "scp -r" in line))
    hosts.start(4)
    members = hosts.command("ridethrough cluster members")
    wait_until(lambda: "n2" not in hosts.operate(members), "n4 has replaced n2")
    assert "n2 is removed" in hosts.operate(hosts.command("ridethrough cluster remove n2"))
    hosts.end(1)
    assert "second" in hosts.operate(f"python -c '{WRITE}'"), "the new host counts towards the majority"
