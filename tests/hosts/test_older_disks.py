"""A Raft node whose host has gone back in time helps to lose no write, and rejoins by itself."""

import json

import pytest
from application import Application
from real_hosts import command
from real_node import wait_until

pytestmark = pytest.mark.slow

PAGE = "run-on-several-machines.md"
CLUSTER = "clusters/production"
DATA, COPY = "/var/lib/private/ridethrough/data", "/var/lib/last-night"


def install(hosts, number):
    return hosts.operate(command(PAGE, f"scp -r {CLUSTER}/nodes/n{number} "))


def set_up_anew(hosts):
    hosts[2].lose_disk()
    hosts.boot(2)
    install(hosts, 2)  # the folder still has the empty journal that `deploy` wrote


def put_back_the_copy(hosts):
    hosts.boot(2)
    hosts.on_host(2, f"systemctl stop ridethrough\nrm -r {DATA}\ncp -a {COPY} {DATA}\nsystemctl start ridethrough")


def ask(hosts, subcommand):
    printed = hosts.attempt(command(PAGE, f"ridethrough cluster {subcommand}") + " --json 2>/dev/null").stdout
    return json.loads(printed)


def answering(hosts):
    return [name for name, node in ask(hosts, "status").get("nodes", {}).items() if node["status"]]


@pytest.mark.parametrize("mistake", [set_up_anew, put_back_the_copy])
def test_writes_wait_for_the_only_node_that_still_has_the_acknowledged_ones(hosts, mistake):
    application = Application(hosts, "kv")
    hosts.boot(1, 2, 3)
    hosts.operate(command(PAGE, f"ridethrough cluster deploy {CLUSTER}") + " --machine kv")
    hosts.side_by_side(lambda number: install(hosts, number), (1, 2, 3))
    with application.writing(CLUSTER):
        hosts.on_host(2, f"systemctl stop ridethrough\ncp -a {DATA} {COPY}\nsync\nsystemctl start ridethrough")
        wait_until(lambda: ask(hosts, "members").get("spare") == 1, "n2 is back", 120)
        application.wait_for_writes()
        hosts.on_host(3, "systemctl stop ridethrough")  # the writes from here on are only on n1 and n2
    hosts[1].cut_power()
    hosts[2].cut_power()

    mistake(hosts)
    hosts.on_host(3, "systemctl start ridethrough")
    wait_until(lambda: answering(hosts) == ["n2", "n3"], "n2 and n3 run", 120)
    served_without_n1 = application.served_requests(CLUSTER)
    hosts.boot(1)

    application.assert_kept(CLUSTER, application.acknowledged())
    assert served_without_n1 == []
    with application.writing(CLUSTER):
        wait_until(lambda: ask(hosts, "members").get("spare") == 1, "n2 counts again", 120)
        hosts[3].cut_power()  # now every write needs n2
