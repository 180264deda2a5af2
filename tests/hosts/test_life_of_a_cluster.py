"""Follows the guides for one operator through the life of a cluster, under load: it is deployed with the last release,
upgraded, loses power and a disk, gets new certificates and a new member, and is backed up and recovered."""

import json
import shutil
import subprocess

import pytest
from application import Application
from documented_commands import ROOT
from real_hosts import command, with_addresses
from real_node import wait_until

from node.version import VERSION

pytestmark = pytest.mark.slow

HOSTS, UPGRADE, BACKUP = "run-on-several-machines.md", "upgrade-a-cluster.md", "back-up-and-recover.md"
CLUSTER, RESTORED = "clusters/production", "clusters/restored"
LAST_RELEASE = "a8feb607"
FOURTH_HOST = with_addresses(" --host 10.0.0.4=D")


class Operator:
    """Does what the guides say. They show the command for the first host, which is repeated for the others."""

    def __init__(self, hosts, protocol, machine):
        self.hosts, self.protocol, self.machine = hosts, protocol, machine
        self.numbers = [1, 2, 3, 4] if protocol == "bft" else [1, 2, 3]
        """Node nN runs on host N."""

    def for_host(self, number, command):
        return command.replace("n1", f"n{number}").replace(self.hosts[1].address, self.hosts[number].address)

    def install(self, number, page=HOSTS, folder=CLUSTER):
        return self.for_host(number, command(page, f"scp -r {folder}/nodes/n1 "))

    def statuses(self):
        """Returns node -> its status, for those that answer."""
        printed = self.hosts.attempt(command(HOSTS, "ridethrough cluster status") + " --json 2>/dev/null").stdout
        return {name: node["status"] for name, node in json.loads(printed).get("nodes", {}).items() if node["status"]}

    def wait_caught_up(self):
        """Returns the statuses, when all nodes answer and have applied what one of them had before."""
        target = max(status["applied_index"] for status in wait_until(self.statuses, "a node answers", 300).values())

        def all_have_applied():
            found = self.statuses()
            return all(found.get(f"n{number}", {}).get("applied_index", -1) >= target for number in self.numbers) and found

        return wait_until(all_have_applied, "all nodes have caught up", 300)


@pytest.mark.parametrize(("protocol", "machine"), [("raft", "ranking"), ("bft", "kv")])
def test_no_acknowledged_write_is_lost_from_the_deployment_to_the_recovery(hosts, tmp_path, request, protocol, machine):
    operator, application = Operator(hosts, protocol, machine), Application(hosts, machine)
    if protocol == "raft":
        hosts[3].image = request.getfixturevalue("other_image")
    hosts.boot(1, 2, 3, 4)
    deploy_the_release(operator, tmp_path / "release")
    with application.writing(CLUSTER):
        steps = [upgrade, lose_power, log_to_a_file, go_back_after_a_failed_start, lose_a_disk, renew_certificates]
        if protocol == "bft":  # with Raft, the lost disk has brought a new member
            steps.append(change_the_committee)
        for step in steps:
            step(operator, application)
            operator.wait_caught_up()
            application.wait_for_writes()
        backed_up = application.acknowledged()
        back_up(operator)
    recover_on_the_same_hosts(operator)
    application.assert_kept(RESTORED, backed_up)
    with application.writing(RESTORED):
        come_back_after_a_read_only_disk(operator)


def deploy_the_release(operator, release):
    """Do what the guide of the last release said."""
    hosts = operator.hosts
    archive = subprocess.run(["git", "archive", LAST_RELEASE], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("needs a clone with the commit of the release")
    release.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=release, check=True)
    page = release / "docs/how-to" / HOSTS
    options = f" --machine {operator.machine}" + (f" --protocol bft{FOURTH_HOST}" if operator.protocol == "bft" else "")
    hosts.operate(f"PYTHONPATH={release} " + command(page, f"ridethrough cluster deploy {CLUSTER}") + options)
    hosts.side_by_side(hosts.operate, [operator.install(number, page) for number in operator.numbers])
    hosts.operate(command(page, f"rm -r {CLUSTER}"))


def upgrade(operator, application):
    hosts = operator.hosts
    application.wait_for_writes()
    assert {status["version"] for status in operator.statuses().values()} == {"0.8.0"}
    # Some editors replace the file, which then belongs to root.
    edited = "/var/lib/ridethrough/config.toml"
    hosts.on_host(1, f"echo '# edited on the host' >> {edited}\nchown root {edited}\nchmod 600 {edited}")
    hosts.operate(command(UPGRADE, f"ridethrough cluster deploy {CLUSTER} --update"))
    for number in operator.numbers:
        printed = hosts.operate(operator.install(number, UPGRADE))
        assert printed.rindex("installing") < printed.index("stopping the node")
        assert ("is kept" in printed) == (number == 1)
        operator.wait_caught_up()
    assert {status["version"] for status in operator.wait_caught_up().values()} == {VERSION}
    assert "edited on the host" in hosts.on_host(1, "cat /var/lib/ridethrough/config.toml")


def lose_power(operator, application):
    hosts = operator.hosts
    hosts[1].cut_power()
    application.wait_for_writes()
    hosts.boot(1)
    operator.wait_caught_up()
    for number in operator.numbers:
        hosts[number].cut_power()
    hosts.boot(*operator.numbers)
    application.wait_for_writes()


def log_to_a_file(operator, application):
    hosts, overrides = operator.hosts, "/etc/systemd/system/ridethrough.service.d"
    config = hosts.operator / CLUSTER / "nodes/n3/config.toml"
    config.write_text(f'{config.read_text()}\n[log]\nfile = "/var/log/ridethrough/node.log"\n')
    process = hosts.service(3, "MainPID")

    # Root could write that file, but the service cannot, until the operator allows it.
    assert "cannot open the log" in hosts.refusal(operator.install(3))
    assert hosts.service(3, "MainPID") == process

    hosts.on_host(3, f"mkdir {overrides}\nprintf '[Service]\\nLogsDirectory=ridethrough\\n' > {overrides}/override.conf")
    hosts.operate(operator.install(3))
    assert "serving" in hosts.on_host(3, "cat /var/log/ridethrough/node.log")


def go_back_after_a_failed_start(operator, application):
    hosts = operator.hosts
    unit = hosts.operator / CLUSTER / "nodes/n3/ridethrough.service"
    working = unit.read_text()
    unit.write_text(working.replace(" --config ", " --misspelled "))  # the installer does not try the unit's own command
    refusal = hosts.refusal(operator.install(3))
    unit.write_text(working)
    assert "does not serve" in refusal
    hosts.on_host(3, refusal.rpartition("run: ")[2].strip())
    operator.wait_caught_up()
    assert "needed no restart" in hosts.operate(operator.install(3))


def lose_a_disk(operator, application):
    hosts = operator.hosts
    hosts[2].lose_disk()
    application.wait_for_writes()
    hosts.boot(2)
    assert "has run before" in hosts.refusal(operator.install(2))
    if operator.protocol == "bft":
        hosts.operate(operator.install(2) + " --declare-lost")
        wait_until(lambda: operator.statuses().get("n2", {}).get("facts", {}).get("rejoined_round"), "n2 has rejoined", 300)
    else:
        printed = hosts.operate(command(HOSTS, "ridethrough cluster replace n2 --host"))
        hosts.operate(next(line for line in printed.splitlines() if "scp -r" in line))
        members = command(HOSTS, "ridethrough cluster members")
        wait_until(lambda: "n2" not in hosts.operate(members), "n4 has replaced n2", 300)
        assert "n2 is removed" in hosts.operate(command(HOSTS, "ridethrough cluster remove n2"))
        operator.numbers = [1, 3, 4]
    # Now every write needs the new disk.
    hosts[3].cut_power()
    application.wait_for_writes()
    hosts.boot(3)


def renew_certificates(operator, application):
    hosts = operator.hosts
    hosts.operate(command(HOSTS, f"ridethrough cluster certificates renew --folder {CLUSTER}"))
    for number in operator.numbers:
        process = hosts.service(number, "MainPID")
        hosts.operate(operator.install(number))
        renewed = (hosts.operator / CLUSTER / f"nodes/n{number}/cert.pem").read_text()
        ask = f"openssl s_client -connect {hosts[number].address}:8101 < /dev/null"
        wait_until(lambda ask=ask, renewed=renewed: renewed in hosts.attempt(ask).stdout, "the node shows the new one", 60)
        assert hosts.service(number, "MainPID") == process


def change_the_committee(operator, application):
    hosts = operator.hosts
    hosts[2].lose_disk()
    hosts.boot(2, 5)
    printed = hosts.operate(command(HOSTS, "ridethrough cluster replace n2 --new-key"))
    hosts.operate(next(line for line in printed.splitlines() if "scp -r" in line))
    wait_until(lambda: operator.statuses()["n1"]["facts"]["epoch"] == 2, "n5 has replaced n2", 300)
    hosts.operate(command(HOSTS, "ridethrough cluster remove n2"))
    operator.numbers = [1, 3, 4, 5]
    for number in operator.numbers:
        assert hosts.on_host(number, "ls /var/lib/ridethrough/committees")
    # Now every write needs the new member.
    hosts[3].cut_power()
    application.wait_for_writes()
    hosts.boot(3)


def back_up(operator):
    hosts = operator.hosts
    backup = command(BACKUP, "ridethrough cluster backup backups/tuesday")
    hosts.operate(backup)
    # The same folder, but with the certificate that programs use.
    other = shutil.copytree(hosts.operator / CLUSTER, hosts.operator / "other")
    shutil.copytree(other / "clients/default", other / "clients/operator", dirs_exist_ok=True)
    assert "operator" in hosts.refusal(backup.replace("tuesday", "refused").replace(CLUSTER, "other"))
    assert [path.name for path in (hosts.operator / "backups").iterdir()] == ["tuesday"]


def recover_on_the_same_hosts(operator):
    hosts = operator.hosts
    recover = command(BACKUP, f"ridethrough cluster recover backups/monday {RESTORED}").replace("monday", "tuesday")
    hosts.operate(recover + (f"{FOURTH_HOST} --trust {CLUSTER}" if operator.protocol == "bft" else ""))
    operator.numbers = [1, 2, 3, 4] if operator.protocol == "bft" else [1, 2, 3]
    installations = [operator.install(number, BACKUP, RESTORED) for number in operator.numbers]
    assert "add --replace" in hosts.refusal(installations[0].removesuffix("--replace"))
    hosts.side_by_side(hosts.operate, installations)
    assert "config.toml" in hosts.on_host(1, "ls /var/lib/ridethrough/former-*-n1")


def come_back_after_a_read_only_disk(operator):
    hosts, data = operator.hosts, "/var/lib/private/ridethrough/data"
    hosts.on_host(1, f"systemctl stop ridethrough\nmount --bind -o ro {data} {data}\nsystemctl start ridethrough")
    wait_until(lambda: int(hosts.service(1, "NRestarts")) >= 2, "systemd tries again", 120)
    assert "Read-only file system" in hosts.on_host(1, "journalctl -u ridethrough")
    hosts.on_host(1, f"umount --lazy {data}")  # the node may just be trying again
    # From now on, every write needs the first host.
    hosts[2].cut_power()
