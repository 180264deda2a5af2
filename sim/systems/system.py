"""The contract between the harness and a program that it tests as a black box."""

import os
import re
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

PORTS: Final = 4
"""How many ports each node may use."""
TIMEOUT_S: Final = 2.0
"""How long a client should wait for an answer."""
_SBIN: Final = "/usr/local/sbin:/usr/sbin:/sbin"

Command = Sequence[str | int | Path]


class SystemUnavailable(Exception):
    """A system cannot be tested: it is unknown, not installed, or does not start. The text says why, and what to do."""


class Refused(Exception):
    """An operation has certainly had no effect. After any other exception, it may or may not have had one."""


@dataclass(slots=True, frozen=True)
class Node:
    """Where one process of a system runs."""

    number: int
    """Counted from 1."""
    host: str
    """The address on which it must listen, and at which clients and the other nodes reach it."""
    ports: tuple[int, ...]
    """`PORTS` free ports."""
    data: Path
    """The folder for its data, empty at first. A power cut takes what the program has not synced there."""
    config: Path
    """A folder for configuration files, which no power cut touches."""

    @property
    def name(self) -> str:
        """`n1`, `n2` and so on."""
        return f"n{self.number}"

    @property
    def port(self) -> int:
        """The first port, by convention the one for clients."""
        return self.ports[0]


class System(ABC):
    """A program that stores values under keys. A subclass says how to start a node, and how to write and read.

    Keys and values are strings of letters, digits and `-`. They are short, but see `max_value_bytes`. The client's methods block.
    Several threads call them, each with a connection of its own. After an exception, the harness closes the connection and makes
    a new one."""

    programs: Mapping[str, str] = {}
    """Each program that must be installed, and the package that provides it."""
    nodes = 1
    """How many nodes a drill starts."""
    promise = ""
    """What the program's documentation says about acknowledged writes under these settings. For reports."""
    settings = ""
    """The settings that matter for this promise. For reports."""
    durable = True
    """Whether the promise is that every acknowledged write survives a power cut. A loss fails a test in either case; if this is
    false, the report calls it a documented trade-off."""
    linearizable = True
    """Whether the promise is that a read on any node sees every write that was acknowledged before. If this is false, only drills
    with a partition check it, and the report calls a stale read a documented trade-off."""
    reads_own_copy = False
    """Whether `read_many` is answered from the data of the connection's own node, and never passed on to a leader. Only then can
    a drill show that every replica is complete."""
    recovery_s: float | None = None
    """How long the program may need to serve again and to catch up after a failure. To need longer fails a test. None: the
    harness waits for a time of its own choice, and a test in which that runs out is void."""
    max_value_bytes: int | None = None
    """The size of the largest value that the crash test may write. 0: only short ones, below 100 bytes. None: the test finds out,
    without any power cut, what size the program and this class can store. Drills write only short values."""

    def check(self) -> None:
        """Raise SystemUnavailable if the system cannot be tested on this machine. Called before anything is started."""
        for program, package in self.programs.items():
            if locate(program) is None:
                raise SystemUnavailable(f"the program {program} is not on PATH; it comes with the package {package}")

    def version(self) -> str:
        """Return the version of the installed program. For reports."""
        return ""

    def install(self, node: Node, cluster: Sequence[Node]) -> Sequence[Command]:
        """Return commands that fill the empty data folder. They run once, before the first start, and their result is synced."""
        return ()

    @abstractmethod
    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        """Return the command line of a node, for every start. The program must stay in the foreground. `cluster`: all nodes; the
        crash test has only one."""

    @abstractmethod
    def connect(self, node: Node) -> Any:
        """Return a connection to a node, whose operations give up after about `TIMEOUT_S`. Raises any exception if it fails."""

    def close(self, connection: Any) -> None:
        """Close a connection."""
        connection.close()

    def create(self, connection: Any, cluster: Sequence[Node]) -> None:  # noqa: B027 - optional
        """Create a table or whatever else `write` needs. Called after the first start, and again until it does not raise."""

    def ready(self, connection: Any) -> bool:
        """Return whether the node has recovered and serves. An exception counts as no."""
        self.read(connection, "ready")
        return True

    @abstractmethod
    def write(self, connection: Any, key: str, value: str) -> None:
        """Store a value. To return is to acknowledge it."""

    @abstractmethod
    def read(self, connection: Any, key: str) -> str | None:
        """Return the value of a key, or None if it has none."""

    def read_many(self, connection: Any, keys: Sequence[str]) -> Mapping[str, str]:
        """Return the values of those keys that have one. Worth overriding if the program can do it in one request."""
        return {key: value for key in keys if (value := self.read(connection, key)) is not None}

    def compare_and_set(self, connection: Any, key: str, expected: str, value: str) -> bool:
        """Optional. Store a value if the key has the expected one, atomically. Return whether it had."""
        raise NotImplementedError

    def leads(self, connection: Any) -> bool:
        """Optional. Return whether the connection's node believes that it is the leader."""
        raise NotImplementedError

    def follow(self, node: Node, leader: Node, cluster: Sequence[Node]) -> Sequence[Command]:
        """Optional. Return commands that make a stopped node a replica of a leader that serves, such as a base backup. They run
        in the node's network, and their result is synced.

        A drill then starts the first node alone, and each other one after its commands. They run again for the nodes that
        `promote` has left behind, when the fault is over. The data folder then still has its old content."""
        raise NotImplementedError

    def promote(self, survivors: Sequence[Node], cluster: Sequence[Node]) -> Node:
        """Optional, for a system that does not fail over by itself. Do what an operator does after the leader has failed: make
        one of `survivors` the leader, and return it. Needs `leads`. Called once for a failure; an exception ends the drill."""
        raise NotImplementedError


def offers(system: System, method: str) -> bool:
    """Return whether a system has one of the optional methods."""
    return getattr(type(system), method) is not getattr(System, method)


def declares_own_copy(system: System) -> bool:
    """Return `reads_own_copy`. A subclass that connects or reads in another way does not inherit it."""
    for owner in (system, *type(system).__mro__):
        if "reads_own_copy" in vars(owner):
            return system.reads_own_copy
        if "connect" in vars(owner) or "read_many" in vars(owner):
            break
    return False


def locate(program: str) -> str | None:
    """Return the absolute path of a program, or None. Servers are often in `sbin`, which an ordinary user's PATH lacks."""
    found = shutil.which(program) or shutil.which(program, path=_SBIN)
    return found and os.path.abspath(found)


def version_of(program: str) -> str:
    """Return the first version number that `program --version` prints. Raises SystemUnavailable."""
    try:
        done = subprocess.run([locate(program) or program, "--version"], capture_output=True, timeout=30, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SystemUnavailable(f"cannot run {program}: {error}") from None
    printed = (done.stdout + done.stderr).decode(errors="replace")
    if done.returncode or not (number := re.search(r"\d+(\.\d+)+|\d+(beta|rc|devel)\d*", printed)):
        raise SystemUnavailable(f"`{program} --version` gives no version: {printed.strip()[:200] or 'it prints nothing'}")
    return number[0]
