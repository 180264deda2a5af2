"""install.py gives the service a Python that it can reach, or refuses."""

import pytest
from host_image import NEW_PREFIX, NEW_PYTHON
from real_hosts import command

pytestmark = pytest.mark.slow

PAGE = "run-on-several-machines.md"
CLUSTER = "clusters/production"
PROGRAM = f"bin/python{NEW_PYTHON}"


def test_a_node_serves_with_each_python_that_the_installer_accepts(hosts):
    hosts.boot(1)
    hosts.operate(command(PAGE, f"ridethrough cluster deploy {CLUSTER}") + " --machine kv")
    installation = command(PAGE, f"scp -r {CLUSTER}/nodes/n1 ")

    def install_with(python):
        return installation.replace(" python3 ", f" {python} ")

    # Root finds Python through a link in its home, where uv puts one.
    hosts.on_host(1, f"mkdir -p .local/bin\nln -s {NEW_PREFIX}/{PROGRAM} .local/{PROGRAM}")
    assert hosts.operate(install_with(f".local/{PROGRAM}")).endswith(" serves\n")

    # The node's Python is gone, and at first only root may use the new one.
    hosts.on_host(1, f"systemctl stop ridethrough\nmkdir -m 700 /opt/python\nmv {NEW_PREFIX}/* /opt/python")
    assert "/opt/python is closed" in hosts.refusal(install_with(f"/opt/python/{PROGRAM}"))
    hosts.on_host(1, "chmod -R o+rX /opt/python")
    assert hosts.operate(install_with(f"/opt/python/{PROGRAM}")).endswith(" serves\n")
