"""Installs the node in this folder on this host, and runs it under systemd. Run it as root: python3 install.py

Run it again, from a new copy of the folder, to upgrade the node or to renew its certificates. It restarts the node only if the
program or the configuration has changed, and it never overwrites or deletes the node's data. After an interruption, run it again.

Exit code 0 means that the node serves, and that it will start again after a crash or a power failure.

This file is copied into each node's folder. It runs before anything is installed, so it uses only Python's standard library.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import ipaddress
import os
import shlex
import shutil
import socket
import ssl
import stat
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

PYTHON = (3, 15)
HIDDEN_FOLDERS = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""What the unit hides from the service, with ProtectHome and PrivateTmp."""
WHERE_TO_GET_PYTHON = 'The guide "Run on several machines" has the commands'
SERVICE = "ridethrough"
UNIT = "ridethrough.service"
UNITS = Path("/etc/systemd/system")
REHEARSAL = Path("/run/systemd/system/ridethrough-rehearsal.service")
"""A unit that exists while the new program is tried beside the running node."""
NOT_REHEARSED = (
    "ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecStop", "ExecStopPost", "SuccessExitStatus",
    "RestartForceExitStatus",
)  # fmt: skip
"""Settings of the service that could disturb the running node, or hide a failure of the rehearsal."""
TRIAL = "to-be-installed"
"""The folder in which the new configuration and keys are checked."""
PROGRAM = Path("/opt/ridethrough")
"""A link to the program that the unit starts. The files of a running node never change: a new program gets a new folder."""
VERSIONS = Path("/opt/ridethrough.d")
"""The folders of programs and of their packages, and the configurations that were installed."""
HOME = Path("/var/lib/ridethrough")
PRIVATE_HOME = Path("/var/lib/private/ridethrough")
"""Where systemd keeps the node's files. `HOME` is a link to it."""
CONFIG = "config.toml"
DATA = "data"
COMMITTEES = "committees"
"""The folder in which a BFT node keeps the committees that it knows. The node adds files there, so it may have newer ones than
the operator. Each file has the id of its cluster in its name, and never changes."""
CHECKSUMS = "SHA256SUMS"
"""The list of the program's files. `scp` into an earlier copy leaves other files there, which must not be installed."""
NOT_COPIED = (CONFIG, UNIT, "install.py", "README.txt")
"""All other files of the folder are copied as they are: keys, certificates, and whatever the operator has added."""
FORMER = "former-"
"""The beginning of the name of a folder with the files of a node that was replaced."""
START_SECONDS = 1800
"""How long to wait until the node serves. Reading a long journal takes a while."""
ANSWER_SECONDS = 2
STEADY_SECONDS = 3
STEADY_AFTER_CRASH_SECONDS = 30
"""A node counts as serving `STEADY_SECONDS` after its first answer. If systemd has had to restart it, it must also
have run for `STEADY_AFTER_CRASH_SECONDS`."""
PREVIOUS = "previous"
"""The folder in `VERSIONS` with the files of the last node that served, while its successor has not been seen to serve."""
BY_HAND = "installed-by-hand"
"""The folder in `VERSIONS` to which a program is moved that lies on the host in the layout of 0.4.0, which had no installer."""
GO_BACK = "go-back.sh"
SERVED = "config-that-served.toml"
"""The file in `VERSIONS` with the configuration of the last installation that succeeded. The node's own may be edited since."""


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
    # In the layout of 0.4.0, the files are put into HOME, from where systemd moves them at the first start.
    home = HOME if is_dir(HOME) and not is_symlink(HOME) else PRIVATE_HOME
    new = read_identity(source / CONFIG)
    old = read_identity(home / CONFIG) if exists(home / CONFIG) else None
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
    config = (source / CONFIG).read_bytes() if other is not None else choose_config(source, home, new)
    unit = (source / UNIT).read_bytes()
    new = check_start(program, unit, config, source, home, keeps_files=other is None)
    if new.has_model:
        run_node(program, "--compile")
    is_current = PROGRAM.resolve() == program.resolve() and content(UNITS / UNIT) == unit and content(home / CONFIG) == config
    restarts = declare_lost or not (is_current and has_data)
    if restarts:
        if other is None and has_data and not declare_lost:
            keep_way_back(home, new)
        else:
            # They belong to another node, or to data that is gone.
            shutil.rmtree(VERSIONS / PREVIOUS, ignore_errors=True)
            (VERSIONS / SERVED).unlink(missing_ok=True)
        stop()

    try:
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
    except (Refused, OSError) as error:
        raise Refused(f"{error}{way_back()}") from None
    if restarts or node_has_read(home / CONFIG):
        write(VERSIONS / SERVED, config, 0o600)
    shutil.rmtree(VERSIONS / PREVIOUS, ignore_errors=True)
    remove_unused(program)


# ----------------------------------------------------------------------------------------------------------- checks


def change_to_a_new_python() -> None:
    """Start again with the Python that a node needs, if this one is older, as `python3` is in many distributions."""
    if sys.version_info >= PYTHON:
        return
    version = ".".join(map(str, PYTHON))
    found = shutil.which(f"python{version}")
    if found is None or found == sys.executable:
        raise Refused(
            f"a node needs Python {version} or newer, and this is {sys.version.split()[0]}; install it so that root finds "
            f"python{version}, for example in /usr/local/bin. {WHERE_TO_GET_PYTHON}. Nothing was changed"
        )
    os.execv(found, [found, *sys.argv])


def check_host(source: Path) -> None:
    """Raise Refused unless this host can run a node from this folder."""
    if os.geteuid() != 0:
        raise Refused("only root can install a service; run this with sudo")
    if not Path("/run/systemd/system").is_dir():
        raise Refused("systemd does not run on this host")
    check_reach(real_python())
    check_reach(Path(os.__file__).resolve())  # the standard library may be elsewhere
    if os.path.ismount(HOME):
        raise Refused(f"systemd must make {HOME} a link; mount the node's volume at {PRIVATE_HOME} instead")
    if source.is_relative_to(HOME.resolve()) or source.is_relative_to(PRIVATE_HOME):
        raise Refused(f"{HOME} belongs to the running node; copy the folder from your machine to another place, such as /root")


def real_python() -> Path:
    """Return the program file of this Python, without links and outside of any virtual environment.

    A new environment refers to the path by which its Python was started. That may be a link which only root can follow, such as
    one in ~/.local/bin."""
    return Path(sys._base_executable).resolve()  # type: ignore[attr-defined]


def check_reach(path: Path) -> None:
    """Raise Refused unless the service can use this file of Python. The path must be without links."""
    for hidden in HIDDEN_FOLDERS:
        if path.is_relative_to(Path(hidden).resolve()):
            raise Refused(
                f"the service may not read {path}, because it cannot see {hidden}; run install.py with a Python in /usr or /opt."
                f" {WHERE_TO_GET_PYTHON}"
            )
    # The service has a user of its own. So it has the rights of "others", which a umask of 077 or 027 takes away.
    needed = {**dict.fromkeys(reversed(path.parents), stat.S_IXOTH), path: stat.S_IROTH}
    for part, right in needed.items():
        if not mode_of(part) & right:
            raise Refused(
                f"the service may not read {path}, because {part} is closed to other users; open Python's folder to them with"
                " `chmod -R o+rX`, or run install.py with another Python"
            )


def lock_out_others() -> None:
    """Take a lock that lasts until this process ends."""
    import fcntl  # only here, because `files.py` imports this module on every system

    try:
        fcntl.flock(os.open(VERSIONS, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Refused("another install.py is running on this host; wait until it has ended") from None


def read_identity(config: Path) -> Identity:
    """Raises Refused, OSError."""
    import tomllib  # here, so that an older Python gets as far as `change_to_a_new_python`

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
    if has_data or declare_lost or (is_filled(source / DATA) and not exists(node.record)):
        return
    way_out = (
        "If it is lost, add --declare-lost; the member then signs nothing until it has rejoined"
        if node.is_bft
        else f"If it is lost, replace the node by a new one: `ridethrough cluster replace {node.node} --host ADDRESS=DOMAIN`"
    )
    raise Refused(f"{node} has run before, but {HOME / DATA} is missing or empty. Is its disk mounted? {way_out}")


def check_start(program: Path, unit: bytes, config: bytes, source: Path, home: Path, *, keeps_files: bool) -> Identity:
    """Let the new program check the configuration, with the keys and certificates that the node will find. `keeps_files`: the
    files in `home` stay, unless `source` has newer ones. Returns what the configuration says. Raises Refused."""
    is_running = service_property("MainPID") != "0"
    if is_running:
        run("systemctl", "daemon-reload")
        check_user()
    trial = (home if is_running else VERSIONS) / TRIAL
    shutil.rmtree(trial, ignore_errors=True)
    try:
        fill_trial_folder(trial, config, source, home if keeps_files else None)
        if is_running:
            rehearse(program, unit, HOME / TRIAL / CONFIG)
        else:  # there is no node to protect, and the start itself will show the rest
            run_node(program, "--config", trial / CONFIG, "--check")
        return read_identity(trial / CONFIG)
    except Refused as error:
        origin = source / CONFIG if config == content(source / CONFIG) else HOME / CONFIG
        raise Refused(f"{error}\nThe node would not start with {origin}; correct that. Nothing has changed") from None
    finally:
        shutil.rmtree(trial, ignore_errors=True)


def check_user() -> None:
    """Raise Refused if the service has got another user since the node started. For a rehearsal, systemd would then take the
    node's files away from the running process."""
    is_dynamic = service_property("DynamicUser") == "yes"
    is_same = is_dynamic == is_symlink(HOME)
    if is_same and not is_dynamic:
        running_as = Path("/proc", service_property("MainPID")).stat().st_uid
        is_same = run("id", "--user", service_property("User") or "root") == str(running_as)
    if not is_same:
        raise Refused(f"the service's user has changed; run `systemctl restart {SERVICE}`, and then install.py again")


def fill_trial_folder(trial: Path, config: bytes, source: Path, home: Path | None) -> None:
    """Make a folder that looks as the node's will after the installation. What stays in `home` is only linked."""
    staying = list(home.iterdir()) if home is not None and is_dir(home) else []
    make_folder(trial)
    # systemd gives each unit its credentials in a folder with the unit's name.
    write(trial / CONFIG, config.replace(f"/credentials/{UNIT}/".encode(), f"/credentials/{REHEARSAL.name}/".encode()), 0o600)
    for path in node_files(source):
        write(trial / path.name, path.read_bytes(), 0o600)
    if is_dir(source / COMMITTEES):
        for origin in (source,) if home is None else (home, source):
            add_committees(origin, trial)
    for path in staying:
        if not exists(trial / path.name):
            (trial / path.name).symlink_to(path)
    if not is_filled(trial / DATA):  # the node gets its first journal only after the checks
        (trial / DATA).unlink(missing_ok=True)
        make_folder(trial / DATA)
        (trial / DATA / "journal").touch()


def rehearse(program: Path, unit: bytes, config: Path) -> None:
    """Raise Refused unless the new program finds all that it needs, when systemd runs it as it will run the node. Root could
    also read and write what the service cannot."""
    output = VERSIONS / "rehearsal.log"
    output.unlink(missing_ok=True)
    held_ports = sorted({str(port) for _, port in listening_addresses(service_property("MainPID"))})
    overrides = [Path(path).read_bytes() for path in shlex.split(service_property("DropInPaths"))]
    settings = [line for text in (unit, *overrides) for line in service_section(text.decode(errors="replace"))]
    settings += [f"{name}=" for name in NOT_REHEARSED]
    settings += [
        f"User={service_property('User')}",  # a dynamic user is otherwise named after its unit
        f"DynamicUser={service_property('DynamicUser')}",
        "RuntimeDirectoryPreserve=yes",
        "Type=oneshot",  # so that `systemctl start` waits for the end
        "ExitType=main",
        "Restart=no",
        f"WorkingDirectory={program}",
        f"ExecStart={program}/venv/bin/python -m node.io.server.rehearsal {config} {' '.join(held_ports)}",
        f"StandardError=file:{output}",
    ]
    write(REHEARSAL, "".join(f"{line}\n" for line in ("[Service]", *settings)).encode(), 0o644)

    def printed() -> str:
        return (content(output) or b"").decode(errors="replace").replace(f"/{TRIAL}", "").strip()

    try:
        run("systemctl", "daemon-reload")
        run("systemctl", "start", REHEARSAL.name)
    except Refused:
        cause = printed() or run("journalctl", "--output=cat", "--lines=6", f"--unit={REHEARSAL.name}")
        raise Refused(
            f"{cause}\nThis was tried as the service's user, who must be able to read {VERSIONS.resolve()}, and may write only in"
            f" {HOME} unless `systemctl edit {SERVICE}` allows more."
        ) from None
    finally:
        REHEARSAL.unlink()
        reset_failed(REHEARSAL.name)
    if warnings := printed():
        say(warnings)


def service_section(unit: str) -> list[str]:
    """Return the lines of a unit's section [Service]. The other sections could start or stop other units."""
    lines, section = [], ""
    for line in unit.splitlines():
        if line.strip().startswith("[") and line.strip().endswith("]"):
            section = line.strip()
        elif section == "[Service]":
            lines.append(line)
    return lines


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
    if not exists(folder):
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
        os.sync()
        unfinished.rename(folder)
    # Also for a program that is there already, because a host that 0.5.0 has set up may lack its packages.
    packages, link = prepare_packages(folder / "requirements.txt"), folder / "venv"
    if link.resolve() != packages.resolve():
        link.unlink(missing_ok=True)
        link.symlink_to(packages)
    return folder


def prepare_packages(requirements: Path) -> Path:
    """Return a virtual environment with these packages. Makes it if it is not there yet."""
    folder = VERSIONS / f"packages-{short_hash(requirements.read_bytes())}"
    finished = folder / "finished"  # an environment cannot be renamed, so a file says that it is complete
    if not exists(finished) or (folder / "bin/python").resolve() != real_python():
        say("installing its packages with pip")
        package = f"python{sys.version_info.major}.{sys.version_info.minor}-venv"
        run(real_python(), "-m", "venv", "--clear", folder, advice=f"If this Python is from apt: apt-get install {package}")
        # Without bytecode: the service keeps its own, in its cache folder.
        pip = (folder / "bin/python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile")
        run(*pip, "-r", requirements, advice="The host must reach a package index; /etc/pip.conf can name your own")
        os.sync()
        finished.touch()
    return folder


def short_hash(data: bytes) -> str:
    """Return a name for this content. It changes with the version and the place of the host's Python, too. So an environment is
    never kept for another Python than its own, and the node moves to a new Python as it does to a new program."""
    python = (sys.version_info[:2], str(real_python()))
    return hashlib.sha256(data + repr(python).encode()).hexdigest()[:12]


def switch_to(program: Path, unit: bytes) -> None:
    """Let the next start run this program, with this unit."""
    if is_dir(PROGRAM) and not is_symlink(PROGRAM):
        PROGRAM.rename(unused_name(VERSIONS / BY_HAND))
    link = VERSIONS / "link"
    link.unlink(missing_ok=True)
    link.symlink_to(program)
    link.replace(PROGRAM)
    write(UNITS / UNIT, unit, 0o644)


def remove_unused(program: Path) -> None:
    """Remove the earlier programs and their packages."""
    # Compare only resolved paths, because /opt or another folder on the way may be a link.
    in_use = (program.resolve(), (program / "venv").resolve())
    for folder in (*glob(VERSIONS, "program-*"), *glob(VERSIONS, "packages-*")):
        if folder.resolve() not in in_use:
            # Renamed first, because a half removed folder would count as finished.
            shutil.rmtree(folder.rename(unused_name(VERSIONS / "program-removed")))


# ------------------------------------------------------------------------------------------------- the node's files


def set_aside(home: Path, old: Identity) -> None:
    """Move the files of a stopped node into a folder within its home, which may be a volume of its own."""
    aside = unused_name(home / f"{FORMER}{old.cluster}-{old.node}")
    aside.mkdir(0o700)
    # The committees stay, because a new node of the same cluster must not know less than the old one.
    moved = [path for path in home.iterdir() if not path.name.startswith((FORMER, COMMITTEES, "lost+found"))]
    # The configuration goes last. Until then, a repeated installation still sees whose files these are.
    for path in sorted(moved, key=lambda path: path.name == CONFIG):
        path.rename(aside / path.name)
        os.sync()
    say(f"The files of {old} are now in {HOME / aside.name}. Delete them when you no longer need them.")


def place_node_files(source: Path, home: Path, config: bytes) -> None:
    """Copy the configuration, the keys and the certificates. A running node reads new certificates within seconds."""
    home.parent.mkdir(0o700, exist_ok=True)
    home.mkdir(0o700, exist_ok=True)
    add_committees(source, home)  # first, because the configuration may require them
    write(home / CONFIG, config, 0o600)
    for path in node_files(source):
        write(home / path.name, path.read_bytes(), 0o600)


def add_committees(source: Path, home: Path) -> None:
    """Copy the committees that `home` lacks. They belong to the owner of `home`, so that the node can add further ones."""
    target = home / COMMITTEES
    # Oldest first, because a node does not start if one is missing before the newest.
    for path in sorted(glob(source / COMMITTEES, "[!.]*.toml"), key=lambda path: (len(path.name), path.name)):
        if not exists(target):
            make_folder(target)
        if not exists(target / path.name):
            write(target / path.name, path.read_bytes(), 0o600)


def node_files(source: Path) -> list[Path]:
    return [path for path in sorted(source.iterdir()) if is_file(path) and path.name not in NOT_COPIED]


def place_data(source: Path, home: Path) -> None:
    """Give a new node its first journal, completely or not at all."""
    unfinished = home / "data-unfinished"
    shutil.rmtree(unfinished, ignore_errors=True)
    shutil.copytree(source, unfinished)
    hand_over(unfinished, home.stat())
    os.sync()
    unfinished.rename(home / DATA)
    os.sync()


def hand_over(path: Path, owner: os.stat_result) -> None:
    """Give a file, or a folder and all that is in it, to this owner."""
    os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
    for inner in glob(path, "*"):
        hand_over(inner, owner)


def make_folder(path: Path) -> None:
    """Make a folder that only the owner of its parent can use."""
    owner = path.parent.stat()
    path.mkdir(0o700)
    os.chown(path, owner.st_uid, owner.st_gid)


def write(path: Path, data: bytes, mode: int) -> None:
    """Replace a file atomically and durably, unless it has this content and the owner of its folder already."""
    unfinished, owner = path.with_name(f".{path.name}.new"), path.parent.stat()
    if content(path) == data and path.stat().st_uid == owner.st_uid:
        return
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


# The next functions do what those of `node.io.file_lookup` do, which this script cannot import. The methods of `Path` would take
# an error of the disk for "absent", and the script would then treat a host that has data as a new one.


def mode_of(path: Path, *, follow_links: bool = True) -> int:
    """Return the type and the permissions of a file, or 0 if there is none. Raises OSError."""
    try:
        return os.stat(path, follow_symlinks=follow_links).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return 0


def exists(path: Path) -> bool:
    return mode_of(path) != 0


def is_file(path: Path) -> bool:
    return stat.S_ISREG(mode_of(path))


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(mode_of(path))


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(mode_of(path, follow_links=False))


def glob(folder: Path, pattern: str) -> list[Path]:
    return [path for path in folder.iterdir() if path.match(pattern)] if is_dir(folder) else []


def content(path: Path) -> bytes | None:
    return path.read_bytes() if is_file(path) else None


def is_filled(folder: Path) -> bool:
    return is_dir(folder) and any(path.name != "lost+found" for path in folder.iterdir())


def unused_name(wanted: Path) -> Path:
    """Return this path, or one with a number at its end if it is taken."""
    path, number = wanted, 1
    while exists(path):
        number += 1
        path = wanted.with_name(f"{wanted.name}-{number}")
    return path


# ----------------------------------------------------------------------------------------------------- the way back


def keep_way_back(home: Path, node: Identity) -> None:
    """Write a script that restores the node's program, its unit and its configuration. If the last installation has failed and
    its node does not serve, the script of that installation stays."""
    kept = VERSIONS / PREVIOUS
    if not exists(PROGRAM) or not (answers(service_property("MainPID")) or exists(VERSIONS / SERVED)):
        return
    if exists(kept / GO_BACK) and not is_steady():
        return
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir(0o700)
    program = PROGRAM.resolve() if is_symlink(PROGRAM) else unused_name(VERSIONS / BY_HAND)
    commands: list[tuple[object, ...]] = [("systemctl", "stop", SERVICE), ("ln", "-sfn", program, PROGRAM)]
    is_proven = is_steady() and node_has_read(home / CONFIG)
    config = home / CONFIG if is_proven or not exists(VERSIONS / SERVED) else VERSIONS / SERVED
    commands.append(("cp", "--preserve", home / CONFIG, home / f"{CONFIG}.failed"))  # it may have edits that exist nowhere else
    for origin, place in ((UNITS / UNIT, UNITS / UNIT), (config, home / CONFIG), (node.record, node.record)):
        if is_file(origin):
            commands.append(("cp", shutil.copyfile(origin, kept / place.name), place))
    commands += [("sync",), ("systemctl", "daemon-reload"), ("systemctl", "start", SERVICE)]
    lines = ["set -e", *(shlex.join(map(str, command)) for command in commands)]
    os.sync()
    write(kept / GO_BACK, "".join(f"{line}\n" for line in lines).encode(), 0o600)


def way_back() -> str:
    """Return what to append to the message of an installation that has failed after its checks."""
    script = VERSIONS / PREVIOUS / GO_BACK
    advice = "" if service_property("MainPID") != "0" else "\nThe node is down. Correct the cause, and run install.py again."
    if exists(script):
        advice += f"\nTo go back to the program and the configuration that last served, run: sh {script}"
    return advice


# ------------------------------------------------------------------------------------------------------ the service


def stop() -> None:
    if exists(UNITS / UNIT):
        say("stopping the node")
        run("systemctl", "stop", SERVICE)


def start(node: Identity) -> None:
    """Start the service unless it runs, and wait until the node serves. Raises Refused if it ends instead, or if systemd would
    not start it again."""
    was_running = service_property("SubState") == "running"
    run("systemctl", "daemon-reload")
    run("systemctl", "enable", "--quiet", SERVICE)
    os.sync()  # the node must also start after a power failure in the next moment
    if not was_running:
        say("starting the node")
        # Without this, an earlier crash would count against the new process.
        reset_failed(SERVICE)
        run("systemctl", "restart", SERVICE, advice=f"`journalctl -u {SERVICE}` says more")
    if not comes_up(service_property("MainPID")):
        log = run("journalctl", "--output=cat", "--lines=6", f"--unit={SERVICE}")
        raise Refused(f"the node is installed, but does not serve. systemd keeps trying. Its log ends with:\n{log}")
    if (policy := service_property("Restart")) not in ("on-failure", "always"):
        raise Refused(f"the node would stay down after a crash; remove Restart={policy} with `systemctl edit {SERVICE}`")
    say(f"{node} needed no restart, and now has the files of this folder" if was_running else f"{node} serves")


def comes_up(pid: str) -> bool:
    """Wait until the node with this process id answers, which it does when it has read its data and applied its log, and has run
    for a while since. Its log would not tell, because that may go to a file, or have only warnings."""
    give_up_at = time.monotonic() + START_SECONDS
    steady_at = None
    while pid != "0" and service_property("MainPID") == pid and time.monotonic() < give_up_at:
        if steady_at is not None and time.monotonic() >= steady_at:
            return True
        if steady_at is None and answers(pid):
            steady_at = max(time.monotonic() + STEADY_SECONDS, end_of_probation())
        time.sleep(0.5)
    return False


def is_steady() -> bool:
    """Return whether the node answers, and has not crashed a moment ago."""
    return answers(service_property("MainPID")) and time.monotonic() >= end_of_probation()


def node_has_read(path: Path) -> bool:
    """Return whether the present process of the node started after the last change of a file."""
    seconds_ago = time.monotonic() - int(service_property("ExecMainStartTimestampMonotonic")) / 1e6
    return path.stat().st_mtime < time.time_ns() / 1e9 - seconds_ago


def end_of_probation() -> float:
    """Return until when, by `time.monotonic`, the present process must run to show that the node does not keep crashing."""
    if service_property("NRestarts") == "0":
        return 0.0
    return int(service_property("ExecMainStartTimestampMonotonic")) / 1e6 + STEADY_AFTER_CRASH_SECONDS


def answers(pid: str) -> bool:
    """Return whether a process reacts to the beginning of a TLS connection. A node opens its ports before it is able to."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE  # nothing is sent, and any reaction will do
    for host, port in listening_addresses(pid):
        reachable = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
        try:
            with socket.create_connection((reachable, port), timeout=ANSWER_SECONDS) as connection, tls.wrap_socket(connection):
                return True
        except ssl.SSLError:
            return True
        except OSError:
            continue
    return False


def listening_addresses(pid: str) -> list[tuple[str, int]]:
    """Return the IP addresses and TCP ports on which a process listens."""
    process = Path("/proc", pid)
    own = set()
    try:
        for descriptor in (process / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):  # a busy node closes connections all the time
                own.add(os.readlink(descriptor))
        rows = [line.split() for table in glob(process / "net", "tcp*") for line in table.read_text().splitlines()[1:]]
    except OSError:  # it has ended
        return []
    address, state, inode, listening = 1, 3, 9, "0A"  # see proc_net(5)
    found = [row[address] for row in rows if row[state] == listening and f"socket:[{row[inode]}]" in own]
    return sorted(parse_kernel_address(text) for text in found)


def parse_kernel_address(text: str) -> tuple[str, int]:
    """Parse an address of /proc/net/tcp or tcp6. It is hexadecimal, with each four bytes in the machine's byte order."""
    host, _, port = text.partition(":")
    words = [int(host[start : start + 8], 16).to_bytes(4, sys.byteorder) for start in range(0, len(host), 8)]
    return str(ipaddress.ip_address(b"".join(words))), int(port, 16)


def reset_failed(unit: str) -> None:
    with contextlib.suppress(Refused):  # systemd has already forgotten the unit
        run("systemctl", "reset-failed", unit)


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
        change_to_a_new_python()
        install(Path(__file__).resolve().parent, replace=options.replace, declare_lost=options.declare_lost)
    except Refused as error:
        sys.exit(f"install.py: {error}")
    except OSError as error:
        sys.exit(f"install.py: {error}. Check that path, its permissions and its disk, and run install.py again")


if __name__ == "__main__":
    main()
