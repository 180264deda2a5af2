"""Follows docs/how-to/back-up-and-recover.md for a deployed cluster, on hosts with networks and folders of their own. Skipped
where namespaces are not available."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from documented_commands import ROOT
from several_hosts import MARKS, Hosts

from sim.local.network.namespaces import address

pytestmark = MARKS

PAGE = ROOT / "docs" / "how-to" / "back-up-and-recover.md"
BACK_UP_UNDER_LOAD = """
import json, pathlib, subprocess, sys
from node import kv
from node.io.client import SyncClient, file

where = file.load(pathlib.Path("clusters/production/clients/default"))
with SyncClient(where.members, where.tls, cluster=where.cluster) as client:
    client.submit_many([kv.put(b"large%d" % number, bytes(50_000)) for number in range(60)])  # a snapshot of several pieces
    written = 0

    def write():
        global written
        client.submit_many([kv.put(b"%d" % number, b"%d" % number) for number in range(written, written + 20)])
        written += 20

    while written < 400:
        write()
    before = written
    backup = subprocess.Popen(sys.argv[1], shell=True, stdout=subprocess.DEVNULL)
    while backup.poll() is None:
        write()
print(json.dumps({"code": backup.returncode, "before": before, "after": written}))
"""
READ = """
import msgpack, pathlib, sys
from node import kv
from node.io.client import SyncClient, file

where = file.load(pathlib.Path(sys.argv[1]))
with SyncClient(where.members, where.tls, cluster=where.cluster) as client:
    index = client.submit(kv.put(b"new", b"write")).index
    keys = [b"%d" % number for number in range(int(sys.argv[2]))]
    values = [msgpack.unpackb(client.query(kv.get(key), min_index=index, patience_ms=10_000).result)[0] for key in keys]
    print(sum(value == key for key, value in zip(keys, values)))
"""


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    """Hosts on which a key-value cluster runs."""
    with closing(Hosts(tmp_path, "backup")) as hosts:
        (hosts.operator / "back_up.py").write_text(BACK_UP_UNDER_LOAD, encoding="utf-8")
        (hosts.operator / "read.py").write_text(READ, encoding="utf-8")
        hosts.operate(hosts.command("ridethrough cluster deploy clusters/production") + " --machine kv")
        start_all(hosts, "clusters/production")
        yield hosts


def start_all(hosts: Hosts, folder: str) -> None:
    hosts.operate(f"cd {folder}\n" + hosts.command("scp -r nodes/n"))
    for number in (1, 2, 3):
        hosts.start(number, packages=False)


def test_a_backup_under_load_is_recovered_to_new_hosts_with_every_write_acknowledged_before_it(hosts: Hosts) -> None:
    backup = hosts.command("ridethrough cluster backup backups/tuesday", PAGE)
    load = json.loads(hosts.operate(f"python back_up.py '{backup}'"))
    assert load["code"] == 0
    assert load["after"] > load["before"], "the cluster went on serving"

    # The same folder, but with the certificate that programs use.
    other = Path(shutil.copytree(hosts.operator / "clusters" / "production", hosts.operator / "other"))
    shutil.copytree(other / "clients" / "default", other / "clients" / "operator", dirs_exist_ok=True)
    refusal = hosts.operate("! ridethrough cluster backup backups/other --folder other 2>&1")
    assert refusal.count("only the operator may take a backup") == 3
    assert [path.name for path in (hosts.operator / "backups").iterdir()] == ["tuesday"]

    for number in (1, 2, 3):
        hosts.end(number)
    recover = hosts.command("ridethrough cluster recover backups/monday clusters/restored", PAGE)
    hosts.operate(recover.replace("monday", "tuesday"))
    start_all(hosts, "clusters/restored")
    assert int(hosts.operate(f"python read.py clusters/restored/clients/default {load['before']}")) == load["before"]

    check_that_systemd_would_try_again_on_a_read_only_disk(hosts)


def check_that_systemd_would_try_again_on_a_read_only_disk(hosts: Hosts) -> None:
    """This uses the hosts of the test above, because they take long to set up."""
    hosts.kill(1)
    host = hosts.hosts / address(1)
    unit = dict(re.findall(r"^(\w+)=(.*)$", (host / "opt" / "units" / "ridethrough.service").read_text("utf-8"), re.MULTILINE))
    hosts.on_host(
        1,
        f"""mount --bind -o ro /var/lib/ridethrough /var/lib/ridethrough
        cd {unit["WorkingDirectory"]}
        {unit["ExecStart"]} 2> /opt/errors || echo $? > /opt/code""",
    )
    assert "Read-only file system" in (host / "opt" / "errors").read_text("utf-8")
    assert (unit["Restart"], unit["StartLimitIntervalSec"]) == ("on-failure", "0")
    assert (host / "opt" / "code").read_text("utf-8").strip() not in unit.get("RestartPreventExitStatus", "").split()
    hosts.on_host(1, "systemctl start ridethrough")
    hosts.kill(2)
    assert int(hosts.operate("python read.py clusters/restored/clients/default 1")) == 1, "n1 counts towards the majority"
