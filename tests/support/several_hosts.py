"""Hosts with networks and folders of their own, on which tests follow docs/how-to/run-on-several-machines.md."""

from __future__ import annotations

import contextlib
import os
import re
import select
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from documented_commands import ROOT, steps
from real_node import wait_until

from sim.local.network import namespaces
from sim.local.network.links import OUTSIDE, LinksError
from sim.local.network.namespaces import NamespaceLinks, address

try:
    namespaces.check()
    REASON = "" if shutil.which("curl") else "curl is not installed"
except LinksError as reason:
    REASON = str(reason)
MARKS = [pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

PAGE = ROOT / "docs" / "how-to" / "run-on-several-machines.md"
SHIMS = {
    # The packages are installed already, so a virtual environment is only a link to this one.
    "python3": f'if [ "$1 $2" = "-m venv" ]; then ln -s {sys.prefix} "$3"; else exec {sys.executable} "$@"; fi',
    "scp": 'to=${3#root@}; mkdir -p "$HOSTS/${to%%:*}$(dirname ${to#*:})"; exec cp -r "$2" "$HOSTS/${to%%:*}${to#*:}"',
    "systemctl": """
unit=/opt/units/ridethrough.service
cd $(sed -n 's/^WorkingDirectory=//p' $unit)
setsid env $(sed -n 's/^Environment=//p' $unit) $(sed -n 's/^ExecStart=//p' $unit) > /opt/log 2>&1 < /dev/null &
echo $! > /opt/pid""",
}
"""Programs that this test replaces -> what they do here."""


class Hosts:
    """An operator's machine and four hosts. Each has its own network. A host sees neither the files of the operator nor those of
    other hosts."""

    def __init__(self, folder: Path, suffix: str, domains: str = "ABCB") -> None:
        """`suffix` keeps the namespaces of different tests apart. `domains`: a letter for each host."""
        self.operator, self.hosts, self.shims = folder / "operator", folder / "hosts", folder / "shims"
        for made in (self.operator, self.hosts, self.shims):
            made.mkdir()
        self.cache = folder / "cache"
        """/var/cache of all hosts, so that only the first one compiles."""
        self.cache.mkdir()
        for name, text in SHIMS.items():
            (self.shims / name).write_text(f"#!/bin/bash\n{text}\n", encoding="utf-8")
            (self.shims / name).chmod(0o755)
        self.links = NamespaceLinks({f"n{number}": domain for number, domain in enumerate(domains, 1)}, suffix=suffix)
        self.links.build()

    def close(self) -> None:
        """End all nodes, and remove the networks."""
        for number in (1, 2, 3, 4):
            self.end(number)
        self.links.remove()

    def command(self, beginning: str, page: Path = PAGE) -> str:
        """Return the command of a page that begins like this, with the addresses of these hosts."""
        found = [command for step in steps(page) for command in step.commands if command.startswith(beginning)]
        assert found, f"{page.name} has no command that begins with {beginning!r}"
        return re.sub(r"\b10\.0\.0\.(\d)\b", lambda match: address(int(match[1])), "\n".join(found))

    def _run(self, where: str, words: list[str], folder: Path) -> str:
        path = f"{self.shims}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "HOSTS": str(self.hosts), "PIP_NO_INDEX": "1"}
        done = subprocess.run(
            [*self.links.prefix(where), *words], cwd=folder, env=environment, capture_output=True, text=True, timeout=120
        )
        assert done.returncode == 0, f"{words[-1]}\n{done.stdout}{done.stderr}"
        return done.stdout

    def operate(self, command: str) -> str:
        """Run a command on the operator's machine."""
        return self._run(OUTSIDE, ["bash", "-ec", command], self.operator)

    def on_host(self, number: int, command: str) -> None:
        """Run a command on a host."""
        own = self.hosts / address(number)
        for name in ("opt/units", "var/lib"):
            (own / name).mkdir(parents=True, exist_ok=True)
        mounts = [f"mount --bind {own}/{name} /{name}" for name in ("opt", "var/lib")]
        mounts += [f"mount --bind {self.cache} /var/cache"]
        mounts += [f"mount -t tmpfs none {hidden}" for hidden in (self.hosts, self.operator)]
        text = "\n".join([*mounts, command.replace("/etc/systemd/system", "/opt/units")])
        self._run(f"n{number}", ["unshare", "--mount", "bash", "-ec", text], Path("/"))

    def start(self, number: int, *, packages: bool = True) -> None:
        """Do on a host what the page says, and wait until its node serves. Without `packages`, pip and the compilation of
        the model are left out, which take long."""
        lines = (
            "cp -r /var/lib/ridethrough/program",
            "/opt/ridethrough/venv/bin/pip",
            "cd /opt/ridethrough && XDG_CACHE_HOME",
            "cp /var/lib/ridethrough/ridethrough.service",
        )
        for line in lines:
            command = self.command(line)
            if packages or not ("pip install" in command or "--compile" in command):
                self.on_host(number, command)
        log = self.hosts / address(number) / "opt" / "log"
        wait_until(lambda: '"serving"' in log.read_text(encoding="utf-8"), f"node {number} serves: {log.read_text('utf-8')}")
        assert '"compiling"' not in log.read_text(encoding="utf-8")

    def kill(self, number: int) -> None:
        """End the node of a host, if it has one."""
        pid = self.hosts / address(number) / "opt" / "pid"
        if pid.exists():
            with contextlib.suppress(ProcessLookupError):  # it has failed, and the other hosts must still be cleaned up
                process = os.pidfd_open(int(pid.read_text(encoding="utf-8")))
                signal.pidfd_send_signal(process, signal.SIGKILL)
                select.select([process], [], [], 30)  # until it has released its port and its folder
                os.close(process)
            pid.unlink()

    def end(self, number: int) -> None:
        """End the node of a host, and delete all files of the host."""
        self.kill(number)
        shutil.rmtree(self.hosts / address(number), ignore_errors=True)
