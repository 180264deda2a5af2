"""Follows the beginning of docs/how-to/run-on-several-machines.md, with the ranking model. Plain `.ci/run` runs this."""

import pytest
from application import Application
from real_hosts import command
from real_node import wait_until

pytestmark = pytest.mark.slow

PAGE = "run-on-several-machines.md"
CLUSTER = "clusters/production"


def test_three_hosts_start_as_the_guide_says_and_come_back_after_a_blackout(hosts):
    hosts.boot(1, 2, 3)
    hosts.operate(command(PAGE, f"ridethrough cluster deploy {CLUSTER}"))
    installations = command(PAGE, f"scp -r {CLUSTER}").splitlines()
    first = hosts.operate(installations[0])
    assert "compiled the ranking model" in first
    hosts.copy_compiled_model(1, to=(2, 3))
    for printed in (first, *hosts.side_by_side(hosts.operate, installations[1:])):
        assert printed.endswith(" serves\n")

    application = Application(hosts, "ranking")
    with application.writing(CLUSTER):
        wait_until(
            lambda: hosts.attempt(command(PAGE, "ridethrough cluster status")).returncode == 0, "status sees a quorum", 120
        )
        hosts.operate(f"cd {CLUSTER}/clients/default\n" + command(PAGE, "curl --cacert"))

        # The folder still has its empty journal, which must not replace the node's.
        process = hosts.service(1, "MainPID")
        assert "needed no restart" in hosts.operate(installations[0])
        assert "add --replace" in hosts.refusal(installations[1].replace(hosts[2].address, hosts[1].address))
        assert hosts.service(1, "MainPID") == process
        hosts.operate(command(PAGE, f"rm -r {CLUSTER}"))

        for number in (1, 2, 3):
            hosts[number].cut_power()
        hosts.boot(1, 2, 3)

    for number in (1, 2, 3):
        wait_until(lambda number=number: hosts.service(number, "SubState") == "running", "the node runs", 120)
        log = hosts.on_host(number, "journalctl --output=cat --unit=ridethrough")
        assert hosts.service(number, "NRestarts") == "0", log
        assert '"compiling"' not in log, "the installation has compiled the model"
