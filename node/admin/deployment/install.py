"""Installs the node in this folder on this host, and runs it under systemd. Run it as root: python3 install.py

Run it again, from a new copy of the folder, to upgrade the node or to renew its certificates. It restarts the node only if the
program or the configuration has changed, and it never overwrites or deletes the node's data. After an interruption, run it again.

This file is copied into each node's folder. It runs before anything is installed, so it uses only Python's standard library.
"""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

SERVICE = "ridethrough"
UNIT = "ridethrough.service"
UNITS = Path("/etc/systemd/system")
PROGRAM = Path("/opt/ridethrough")
"""A link to the program that the unit starts. The files of a running node never change: a new program gets a new folder."""
VERSIONS = Path("/opt/ridethrough.d")
"""The folders of programs and of their packages, and the configurations that were installed."""
HOME = Path("/var/lib/ridethrough")
PRIVATE_HOME = Path("/var/lib/private/ridethrough")
"""Where systemd keeps the node's files. `HOME` is a link to it."""
CONFIG = "config.toml"
DATA = "data"
CHECKSUMS = "SHA256SUMS"
"""The list of the program's files. `scp` into an earlier copy leaves other files there, which must not be installed."""
NOT_COPIED = (CONFIG, UNIT, "install.py", "README.txt")
"""All other files of the folder are copied as they are: keys, certificates, and whatever the operator has added."""
FORMER = "former-"
"""The beginning of the name of a folder with the files of a node that was replaced."""
START_SECONDS = 1800
"""How long to wait until the node serves. Reading a long journal takes a while."""


class Refused(Exception):
    """The installation cannot go on. The text says why, and what to do."""


class Identity(NamedTuple):
    """What a configuration says about its node."""

    cluster: str
    node: str
    is_bft: bool
    has_model: bool

    def __str__(self) -> str:
        return f"node {self.node} of the cluster {self.cluster}"

    @property
    def record(self) -> Path:
        """The copy of the configuration that was last installed. It also shows that this node has been on this host."""
        return VERSIONS / f"config-{self.cluster}-{self.node}.toml"


def install(source: Path, *, replace: bool, declare_lost: bool) -> None:
    """Bring the host to the state that the folder `source` describes. Raises Refused, OSError."""
    check_host(source)
    VERSIONS.mkdir(parents=True, exist_ok=True)
    lock_out_others()
    # The commands of earlier releases put the files into HOME, from where systemd moves them at the first start.
    home = HOME if HOME.is_dir() and not HOME.is_symlink() else PRIVATE_HOME
    new = read_identity(source / CONFIG)
    old = read_identity(home / CONFIG) if (home / CONFIG).exists() else None
    other = old if old is not None and (old.cluster, old.node) != (new.cluster, new.node) else None
    if other is not None and not replace:
        raise Refused(
            f"this host has {other}, but {source} is for {new}. If that is the wrong host, nothing has changed."
            " To stop the old node and set its files aside, add --replace"
        )
    has_data = other is None and is_filled(home / DATA)
    check_data(source, new, has_data=has_data, declare_lost=declare_lost)

    # All that takes long or may fail comes first, while the old node still serves.
    program = prepare_program(source / "program")
    run_node(program, "--config", source / CONFIG, "--check")
    if new.has_model:
        run_node(program, "--compile")
    config = (source / CONFIG).read_bytes() if other is not None else choose_config(source, home, new)
    unit = (source / UNIT).read_bytes()
    is_current = PROGRAM.resolve() == program.resolve() and content(UNITS / UNIT) == unit and content(home / CONFIG) == config
    if declare_lost or not (is_current and has_data):
        stop()

    if other is not None:
        set_aside(home, other)
    place_node_files(source, home, config)
    if not has_data and not declare_lost:
        place_data(source / DATA, home)
    # A node must never start from this journal a second time, because it would have forgotten its votes.
    shutil.rmtree(source / DATA, ignore_errors=True)
    write(new.record, (source / CONFIG).read_bytes(), 0o600)
    if declare_lost:
        run_node(program, "--config", home / CONFIG, "--declare-lost")
    switch_to(program, unit)
    start(new)
    remove_unused(program)


# ----------------------------------------------------------------------------------------------------------- checks


def check_host(source: Path) -> None:
    """Raise Refused unless this host can run a node from this folder."""
    if sys.version_info < (3, 11):  # noqa: UP036  # the host's Python may be older than the project's
        raise Refused(f"a node needs Python 3.11 or newer, and this is {sys.version.split()[0]}; run install.py with a newer one")
    if os.geteuid() != 0:
        raise Refused("only root can install a service; run this with sudo")
    if not Path("/run/systemd/system").is_dir():
        raise Refused("systemd does not run on this host")
    python = Path(sys.executable).resolve()
    if python.parts[1] in ("home", "root", "tmp"):
        raise Refused(f"the service may not read {python}; run install.py with the system's Python, such as /usr/bin/python3")
    if os.path.ismount(HOME):
        raise Refused(f"systemd must make {HOME} a link; mount the node's volume at {PRIVATE_HOME} instead")
    if source.is_relative_to(HOME.resolve()) or source.is_relative_to(PRIVATE_HOME):
        raise Refused(f"{HOME} belongs to the running node; copy the folder from your machine to another place, such as /root")


def lock_out_others() -> None:
    """Take a lock that lasts until this process ends."""
    try:
        fcntl.flock(os.open(VERSIONS, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Refused("another install.py is running on this host; wait until it has ended") from None


def read_identity(config: Path) -> Identity:
    """Raises Refused, OSError."""
    import tomllib  # here, so that an older Python gets as far as `check_host`

    try:
        values = tomllib.loads(config.read_text(encoding="utf-8-sig"))
        is_bft, has_model = values.get("protocol") == "bft", values.get("machine", "ranking") == "ranking"
        return Identity(values["cluster"], values["node"], is_bft, has_model)
    except (KeyError, ValueError) as error:
        raise Refused(f"{config} does not name a cluster and a node ({error}); correct it") from None


def check_data(source: Path, node: Identity, *, has_data: bool, declare_lost: bool) -> None:
    """Raise Refused if the node would start without what it has promised before. `has_data`: the host has its data."""
    if declare_lost and not node.is_bft:
        raise Refused(f"--declare-lost is for BFT. Replace a Raft node: `ridethrough cluster replace {node.node} --host ...`")
    if has_data or declare_lost or (is_filled(source / DATA) and not node.record.exists()):
        return
    way_out = (
        "If it is lost, add --declare-lost; the member then signs nothing until it has rejoined"
        if node.is_bft
        else f"If it is lost, replace the node by a new one: `ridethrough cluster replace {node.node} --host ADDRESS=DOMAIN`"
    )
    raise Refused(f"{node} has run before, but {HOME / DATA} is missing or empty. Is its disk mounted? {way_out}")


def choose_config(source: Path, home: Path, node: Identity) -> bytes:
    """Return the configuration that the node is to have: the new one, unless the host's has been edited."""
    new, present = (source / CONFIG).read_bytes(), content(home / CONFIG)
    if present is None or present in (new, content(node.record)):
        return new
    say(f"{HOME / CONFIG} differs from yours, and is kept, because it may have been edited on this host. Make the two equal.")
    return present


# ------------------------------------------------------------------------------------------------------ the program


def prepare_program(source: Path) -> Path:
    """Return the folder with this program and its packages. Makes it if it is not there yet."""
    listed = (source / CHECKSUMS).read_bytes()
    folder = VERSIONS / f"program-{short_hash(listed)}"
    if not folder.exists():
        say("installing the program")
        unfinished = VERSIONS / "program-unfinished"
        shutil.rmtree(unfinished, ignore_errors=True)
        for line in listed.decode().splitlines():
            checksum, name = line.split(maxsplit=1)
            data = content(source / name)
            if data is None or hashlib.sha256(data).hexdigest() != checksum:
                raise Refused(f"{source / name} is missing or has changed; copy the node's folder to this host again")
            (unfinished / name).parent.mkdir(parents=True, exist_ok=True)
            (unfinished / name).write_bytes(data)
        (unfinished / "venv").symlink_to(prepare_packages(unfinished / "requirements.txt"))
        os.sync()
        unfinished.rename(folder)
    return folder


def prepare_packages(requirements: Path) -> Path:
    """Return a virtual environment with these packages. Makes it if it is not there yet."""
    folder = VERSIONS / f"packages-{short_hash(requirements.read_bytes())}"
    finished = folder / "finished"  # an environment cannot be renamed, so a file says that it is complete
    if not finished.exists():
        say("installing its packages with pip")
        run(sys.executable, "-m", "venv", "--clear", folder, advice="On Debian and Ubuntu: apt-get install python3-venv")
        # Without bytecode: the service keeps its own, in its cache folder.
        pip = (folder / "bin/python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile")
        run(*pip, "-r", requirements, advice="The host must reach a package index; /etc/pip.conf can name your own")
        os.sync()
        finished.touch()
    return folder


def short_hash(data: bytes) -> str:
    """Return a name for this content. It changes with the host's Python, too, for which the packages are installed."""
    return hashlib.sha256(data + repr(sys.version_info[:2]).encode()).hexdigest()[:12]


def switch_to(program: Path, unit: bytes) -> None:
    """Let the next start run this program, with this unit."""
    if PROGRAM.is_dir() and not PROGRAM.is_symlink():  # as the commands of earlier releases have made it
        PROGRAM.rename(unused_name(VERSIONS / "installed-by-hand"))
    link = VERSIONS / "link"
    link.unlink(missing_ok=True)
    link.symlink_to(program)
    link.replace(PROGRAM)
    write(UNITS / UNIT, unit, 0o644)


def remove_unused(program: Path) -> None:
    """Remove the earlier programs and their packages."""
    # Compare only resolved paths, because /opt or another folder on the way may be a link.
    in_use = (program.resolve(), (program / "venv").resolve())
    for folder in (*VERSIONS.glob("program-*"), *VERSIONS.glob("packages-*")):
        if folder.resolve() not in in_use:
            # Renamed first, because a half removed folder would count as finished.
            shutil.rmtree(folder.rename(unused_name(VERSIONS / "program-removed")))


# ------------------------------------------------------------------------------------------------- the node's files


def set_aside(home: Path, old: Identity) -> None:
    """Move the files of a stopped node into a folder within its home, which may be a volume of its own."""
    aside = unused_name(home / f"{FORMER}{old.cluster}-{old.node}")
    aside.mkdir(0o700)
    moved = [path for path in home.iterdir() if not path.name.startswith((FORMER, "lost+found"))]
    # The configuration goes last. Until then, a repeated installation still sees whose files these are.
    for path in sorted(moved, key=lambda path: path.name == CONFIG):
        path.rename(aside / path.name)
        os.sync()
    say(f"The files of {old} are now in {HOME / aside.name}. Delete them when you no longer need them.")


def place_node_files(source: Path, home: Path, config: bytes) -> None:
    """Copy the configuration, the keys and the certificates. A running node reads new certificates within seconds."""
    home.parent.mkdir(0o700, exist_ok=True)
    home.mkdir(0o700, exist_ok=True)
    write(home / CONFIG, config, 0o600)
    for path in sorted(source.iterdir()):
        if path.is_file() and path.name not in NOT_COPIED:
            write(home / path.name, path.read_bytes(), 0o600)


def place_data(source: Path, home: Path) -> None:
    """Give a new node its first journal, completely or not at all."""
    unfinished = home / "data-unfinished"
    shutil.rmtree(unfinished, ignore_errors=True)
    shutil.copytree(source, unfinished)
    owner = home.stat()
    for path in (unfinished, *unfinished.rglob("*")):
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
    os.sync()
    unfinished.rename(home / DATA)
    os.sync()


def write(path: Path, data: bytes, mode: int) -> None:
    """Replace a file atomically and durably, unless it has this content. It gets the owner of its folder."""
    if content(path) == data:
        return
    unfinished, owner = path.with_name(f".{path.name}.new"), path.parent.stat()
    unfinished.unlink(missing_ok=True)
    with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    unfinished.replace(path)
    folder = os.open(path.parent, os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


def content(path: Path) -> bytes | None:
    return path.read_bytes() if path.is_file() else None


def is_filled(folder: Path) -> bool:
    return folder.is_dir() and any(path.name != "lost+found" for path in folder.iterdir())


def unused_name(wanted: Path) -> Path:
    """Return this path, or one with a number at its end if it is taken."""
    path, number = wanted, 1
    while path.exists():
        number += 1
        path = wanted.with_name(f"{wanted.name}-{number}")
    return path


# ------------------------------------------------------------------------------------------------------ the service


def stop() -> None:
    if (UNITS / UNIT).exists():
        say("stopping the node")
        run("systemctl", "stop", SERVICE)


def start(node: Identity) -> None:
    """Start the service unless it runs, and wait until the node serves. Raises Refused if it ends instead."""
    was_running = service_property("SubState") == "running"
    run("systemctl", "daemon-reload")
    run("systemctl", "enable", "--quiet", SERVICE)
    os.sync()  # the node must also start after a power failure in the next moment
    if was_running:
        say(f"{node} needed no restart, and now has the files of this folder")
        return
    say("starting the node")
    run("systemctl", "restart", SERVICE, advice=f"`journalctl -u {SERVICE}` says more")
    if not comes_up(service_property("MainPID")):
        log = run("journalctl", "--output=cat", "--lines=6", f"--unit={SERVICE}")
        raise Refused(f"the node is installed, but does not serve. systemd keeps trying. Its log ends with:\n{log}")
    say(f"{node} serves")


def comes_up(pid: str) -> bool:
    """Wait until the node with this process id has opened its ports, which it does when it has read its data. Its log would not
    tell, because that may go to a file, or have only warnings."""
    give_up_at = time.monotonic() + START_SECONDS
    while time.monotonic() < give_up_at:
        listened = is_listening(pid)
        time.sleep(0.5)  # it may still fail at its second port
        if pid == "0" or service_property("MainPID") != pid:
            return False
        if listened:
            return True
    return False


def is_listening(pid: str) -> bool:
    process = Path("/proc", pid)
    try:
        own = {os.readlink(descriptor) for descriptor in (process / "fd").iterdir() if descriptor.is_symlink()}
        rows = [line.split() for table in (process / "net").glob("tcp*") for line in table.read_text().splitlines()[1:]]
    except OSError:  # it has just closed a file, or has ended
        return False
    state, inode, listening = 3, 9, "0A"  # see proc_net(5)
    return any(row[state] == listening and f"socket:[{row[inode]}]" in own for row in rows)


def service_property(name: str) -> str:
    return run("systemctl", "show", "--value", f"--property={name}", SERVICE)


def run_node(program: Path, *options: object) -> None:
    """Run the node's command, with the cache folder of the service. It prints its own messages."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "RIDETHROUGH", "NUMBA"))}
    line = [str(word) for word in (program / "venv/bin/python", "-m", "node.io", *options)]
    if subprocess.run(line, cwd=program, env={**environment, "XDG_CACHE_HOME": "/var/cache"}, check=False).returncode:
        raise Refused(f"`{' '.join(line)}` has failed")


def run(*words: object, advice: str = "") -> str:
    """Run a program, and return what it has printed. Raises Refused if it fails."""
    line = [str(word) for word in words]
    done = subprocess.run(line, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise Refused(f"`{' '.join(line)}` has failed:\n{done.stdout}{done.stderr}{advice}".rstrip())
    return done.stdout.strip()


def say(message: str) -> None:
    print(message, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\nThis file")[0])
    parser.add_argument("--replace", action="store_true", help="stop another node that this host has, and set its files aside")
    parser.add_argument("--declare-lost", action="store_true", help="BFT: the member's disk was lost, or restored from a copy")
    options = parser.parse_args()
    os.umask(0o022)  # the service runs as another user, who must be able to read the program
    try:
        install(Path(__file__).resolve().parent, replace=options.replace, declare_lost=options.declare_lost)
    except (Refused, OSError) as error:
        sys.exit(f"install.py: {error}")


if __name__ == "__main__":
    main()
