"""Hosts on which tests follow the guides: containers that boot a real systemd, each with a disk and a network of its own. The
operator reaches them with real ssh and scp."""

import contextlib
import fcntl
import os
import re
import shutil
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from documented_commands import ROOT, steps
from host_image import WHEELS, Image, run
from real_node import wait_until

from sim.local.network.links import OUTSIDE
from sim.local.network.namespaces import NamespaceLinks, address

GUIDES = ROOT / "docs" / "how-to"
HANG_S = 900
EXT4_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
CONTROL_GROUPS = [
    tree for name in ("", "systemd", "unified") if (tree := Path("/sys/fs/cgroup", name)).joinpath("cgroup.procs").exists()
]
"""The hierarchies that systemd manages. A container gets a group of its own in each, so that it touches no others."""


def command(page: str | Path, beginning: str) -> str:
    """Return the commands of a guide that begin like this, with the addresses of these hosts."""
    path = GUIDES / page
    root = path.parents[2]  # the page may be that of an earlier release
    found = [one for step in steps(path, root) for one in step.commands if one.startswith(beginning)]
    assert found, f"{page} has no command that begins with {beginning!r}"
    return with_addresses("\n".join(dict.fromkeys(found)))


def with_addresses(text: str) -> str:
    return re.sub(r"\b10\.0\.0\.(\d)\b", lambda match: address(int(match[1])), text)


class Host:
    """A machine that can lose its power and its disk."""

    def __init__(self, number: int, folder: Path, image: Image, links: NamespaceLinks) -> None:
        self.address = address(number)
        self._name, self._links = f"n{number}", links
        self.image = image
        """It may be replaced while the host has no disk."""
        self._disk, self._root, self._log = (folder / f"host{number}{suffix}" for suffix in (".img", "", ".log"))
        self._machine = f"ridethrough-{os.getpid()}-{number}"
        self._process: subprocess.Popen[bytes] | None = None
        self._root.mkdir()

    def power_on(self) -> None:
        """Begin to boot, from a new disk if there is none."""
        if not self._disk.exists():
            run("cp", "--sparse=always", self.image.disk, self._disk)
        groups = [tree / self._machine for tree in CONTROL_GROUPS]
        script = [f"mkdir {group} && echo $$ > {group}/cgroup.procs" for group in groups]
        script += [
            f"mount -o loop {self._disk} {self._root}",
            f"exec systemd-nspawn --boot --directory {self._root} --machine {self._machine} --register=no --keep-unit"
            f" --console=passive --network-namespace-path {self._links.path(self._name)} --bind-ro {self.image.wheels}:{WHEELS}"
            # From version 256 on, systemd must be told if the machine still has the first version of control groups.
            + (" SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1" if Path("/sys/fs/cgroup/systemd").exists() else ""),
        ]
        # The mount is private, and the container ends with this process. So even a killed test leaves neither behind.
        own = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount-proc", "--pid", "--kill-child"]
        line = [*own, "sh", "-ec", "\n".join(script)]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._links.restore(self._name)

    def require_running(self) -> None:
        assert self._process is not None
        assert self._process.poll() is None, self._log.read_text()

    def cut_power(self) -> None:
        """The network goes silent, all processes end, and the disk loses what was only in memory."""
        if self._process is None:
            return
        self._links.silence(self._name)
        if self._process.poll() is None:
            with contextlib.suppress(OSError):  # it is not mounted yet
                root = os.open(f"/proc/{self._process.pid}/root{self._root}", os.O_RDONLY)
                try:
                    if os.fstat(root).st_dev != self._root.stat().st_dev:  # never the file system of this machine
                        fcntl.ioctl(root, EXT4_SHUTDOWN, WITHOUT_FLUSH)
                finally:
                    os.close(root)
        self._process.kill()
        self._process.wait()
        self._process = None
        wait_until(self._remove_groups, "the container has ended", 120)
        wait_until(lambda: not subprocess.check_output(["losetup", "--associated", self._disk]), "its disk is free", 120)
        self._links.forget_connections(self._name)

    def _remove_groups(self) -> bool:
        with contextlib.suppress(OSError):  # a group that still has a process
            for tree in CONTROL_GROUPS:
                for group, _, _ in os.walk(tree / self._machine, topdown=False):
                    os.rmdir(group)
        return not any((tree / self._machine).exists() for tree in CONTROL_GROUPS)

    def lose_disk(self) -> None:
        self.cut_power()
        self._disk.unlink(missing_ok=True)


class Hosts:
    """The operator's machine and some hosts, numbered from 1. Each is a power domain."""

    def __init__(self, folder: Path, image: Image, count: int) -> None:
        self.operator, programs = folder / "operator", folder / "programs"
        self.operator.mkdir()
        programs.mkdir()
        options = f"-F /dev/null -i {image.key} -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no"
        options += " -o BatchMode=yes -o LogLevel=ERROR"
        for name in ("ssh", "scp"):
            (programs / name).write_text(f'#!/bin/sh\nexec {shutil.which(name)} {options} "$@"\n')
            (programs / name).chmod(0o755)
        self._environment = os.environ | {"PATH": f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"}
        self._links = NamespaceLinks({f"n{number}": f"n{number}" for number in range(1, count + 1)}, suffix="hosts")
        self._links.build()
        self._hosts = {number: Host(number, folder, image, self._links) for number in range(1, count + 1)}

    def __getitem__(self, number: int) -> Host:
        return self._hosts[number]

    def close(self) -> None:
        for host in self._hosts.values():
            host.lose_disk()
        self._links.remove()

    def boot(self, *numbers: int) -> None:
        """Switch hosts on, and wait until root can log in."""
        for number in numbers:
            self[number].power_on()
        for number in numbers:
            self._wait_for_login(self[number])

    def _wait_for_login(self, host: Host) -> None:
        def logs_in() -> bool:
            host.require_running()
            return self.attempt(f"ssh -o ConnectTimeout=2 root@{host.address} true || {{ sleep 0.2; false; }}").returncode == 0

        wait_until(logs_in, f"{host.address} has booted", 180)

    @contextlib.contextmanager
    def started(self, command: str) -> Iterator[subprocess.Popen[str]]:
        """Start a command on the operator's machine. Its input and its output are pipes."""
        print(time.strftime("%T"), command)  # pytest shows this after a failure
        line = [*self._links.prefix(OUTSIDE), "bash", "-ec", command]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(line, cwd=self.operator, env=self._environment, text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command on the operator's machine."""
        with self.started(command) as process:
            printed, _ = process.communicate(timeout=HANG_S)
            return subprocess.CompletedProcess(command, process.returncode, printed)

    def operate(self, command: str) -> str:
        """Run commands that must succeed, one on each line. Returns what they have printed."""
        done = self.attempt("\n".join(f"{line} || exit" for line in command.splitlines()))
        assert done.returncode == 0, f"{command}\n{done.stdout}"
        return done.stdout

    def side_by_side(self, work: Callable[[Any], str], arguments: Iterable[Any]) -> list[str]:
        with ThreadPoolExecutor() as pool:
            return list(pool.map(work, arguments))

    def refusal(self, command: str) -> str:
        """Run a command that must fail. Returns what it has printed."""
        done = self.attempt(command)
        assert done.returncode != 0, f"{command}\n{done.stdout}"
        return done.stdout

    def on_host(self, number: int, command: str) -> str:
        """Run commands as root on a host."""
        with self.started(f"ssh root@{self[number].address} bash -e") as process:
            printed, _ = process.communicate("\n".join(f"{line} || exit" for line in command.splitlines()), timeout=HANG_S)
            assert process.returncode == 0, f"{command}\n{printed}"
            return printed

    def copy_compiled_model(self, source: int, to: Iterable[int]) -> None:
        """Give hosts without a node the machine code that another has made, which saves each of them most of a minute."""
        pack = f"ssh root@{self[source].address} 'cd /var/cache && tar --create ridethrough/machine-code.*'"
        for number in to:
            self.operate(f"{pack} | ssh root@{self[number].address} tar --extract --no-same-owner --directory /var/cache")

    def service(self, number: int, name: str) -> str:
        """Return a property of the node's service, such as MainPID."""
        return self.on_host(number, f"systemctl show --value --property={name} ridethrough").strip()
