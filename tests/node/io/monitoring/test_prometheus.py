"""Tests the documented set-up with a real Prometheus that watches a deployed cluster. With `pytest -s`, it prints the delays that
docs/reference/benchmarks.md quotes."""

import contextlib
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from real_node import RealNode, ask, wait_until
from script_inside import run_inside

from sim.local.folder.layout import find_ports
from sim.local.process import tie_to_this_process

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("prometheus"), reason="needs Debian's package prometheus")]

DOCS = Path(__file__).parents[4] / "docs"


class Watched:
    """Three nodes on 127.0.0.1 to 127.0.0.3, and a Prometheus."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        port = find_ports(3)
        self.homes = {f"127.0.0.{number}:{port + 1}": folder / "cluster" / "nodes" / f"n{number}" for number in (1, 2, 3)}
        self._port, self._stack, self.nodes = port + 2, stack, {}
        hosts = "--host 127.0.0.1=A --host 127.0.0.2=B --host 127.0.0.3=C"
        options = f"--to systemd {hosts} --machine kv --port {port} --http-port {port + 1}"
        done = run_inside("cluster.py", "deploy", str(folder / "cluster"), *options.split())
        assert done.returncode == 0, done.stderr
        for instance, home in self.homes.items():
            config = (home / "config.toml").read_text()
            (home / "config.toml").write_text('battery = "on-battery"\n' + re.sub(r"(?m)^battery = .*\n", "", config))
            self.start(instance)

        [documented] = re.findall(r"```yaml\n(.*?)```", (DOCS / "how-to/monitor-a-cluster.md").read_text(), re.DOTALL)
        home = Path(shutil.copytree(folder / "cluster/clients/monitoring", folder / "prometheus"))
        (home / "prometheus.yml").write_text(documented.replace("10.0.0.", "127.0.0.").replace(":8101", f":{port + 1}"))
        shutil.copy(DOCS / "monitoring/alerts.yml", home)
        subprocess.run(["promtool", "check", "config", "prometheus.yml"], cwd=home, check=True, stdout=subprocess.DEVNULL)
        for node in self.nodes.values():
            wait_until(lambda node=node: any(event.get("leader") for event in node.events("role")), "the node knows a leader")
        command = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address=127.0.0.1:{self._port}"]
        self._own(subprocess.Popen(["prometheus", *command, "--log.level=warn"], cwd=home, preexec_fn=tie_to_this_process()))

    def _own(self, process: subprocess.Popen[bytes]) -> None:
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def start(self, instance: str) -> None:
        self.nodes[instance] = RealNode(self.homes[instance], None)
        self._own(self.nodes[instance].process)

    def instances(self, query: str) -> set[str]:
        """Returns the nodes for which a query has a result; none while Prometheus starts."""
        time.sleep(0.04)
        try:
            _, answer = ask(self._port, f"/api/v1/query?query={quote(query)}")
        except OSError, ValueError:
            return set()
        return {found["metric"]["instance"] for found in answer["data"]["result"]}

    def firing(self, alert: str) -> set[str]:
        return self.instances(f'ALERTS{{alertstate="firing",alertname=~"{alert}"}}')

    def await_alert(self, alert: str, instance: str, since: float) -> None:
        wait_until(lambda: instance in self.firing(alert), f"{alert} fires for {instance}", 15)
        print(f"delay of {alert}: {time.monotonic() - since:.1f} s")


@pytest.fixture
def watched(tmp_path: Path) -> Iterator[Watched]:
    with contextlib.ExitStack() as stack:
        yield Watched(tmp_path, stack)


def test_prometheus_reports_a_short_time_on_battery_the_loss_of_a_node_and_the_loss_of_quorum(watched: Watched) -> None:
    calm = "count_over_time(ridethrough_server_has_leader[10s]) >= 3"
    wait_until(lambda: watched.instances(calm) == set(watched.homes), "Prometheus scrapes all nodes", 40)
    assert not watched.firing("OnBattery|NodeUnreachable|NoLeader|Diverged")
    [leader] = watched.instances("ridethrough_server_is_leader == 1")
    first, second = sorted(set(watched.homes) - {leader})

    flag = watched.homes[first] / "on-battery"
    flag.touch()
    watched.await_alert("OnBattery", first, time.monotonic())
    flag.unlink()

    watched.nodes[first].process.kill()
    since = time.monotonic()
    watched.await_alert("NodeUnreachable", first, since)
    watched.await_alert("NoSpareMember", leader, since)
    assert not watched.firing("NoLeader")

    watched.nodes[second].process.kill()
    since = time.monotonic()
    watched.await_alert("NoLeader", leader, since)
    watched.await_alert("StateIsStale", leader, since)

    # The alerts outlast their causes, so that Alertmanager still has them when it notifies.
    watched.start(first)
    over = "min_over_time(ridethrough_server_has_leader[3s]) == 1 and ridethrough_server_on_battery == 0"
    wait_until(lambda: watched.instances(over) == {leader, first}, "the quorum is back")
    assert leader in watched.firing("NoLeader")
    assert watched.firing("OnBattery") == {first}
