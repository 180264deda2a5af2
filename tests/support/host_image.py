"""The disk of a freshly installed host: a minimal Debian with systemd, sshd and Python."""

import fcntl
import hashlib
import shutil
import subprocess
import sys
import time
from importlib import metadata
from pathlib import Path

from node.admin.deployment import install
from node.admin.deployment.files import PACKAGES
from sim.installation import ROOT
from sim.local.network import namespaces
from sim.local.network.links import LinksError

PROGRAMS = {
    "curl": "curl", "mke2fs": "e2fsprogs", "mmdebstrap": "mmdebstrap", "ssh": "openssh-client",
    "openssl": "openssl", "systemd-nspawn": "systemd-container",
}  # fmt: skip
"""Program -> Debian package that contains it."""
WHEELS = "/srv/wheels"
"""Where a host finds the folder that is its package index."""
PYTHONS = {"bookworm": "3.11", "trixie": "3.13"}
"""Debian's release -> the version of its own Python, with which earlier releases are installed."""
NEW_PYTHON = ".".join(map(str, install.PYTHON))
NEW_PREFIX = f"/usr/local/lib/cpython-{NEW_PYTHON}"
"""Where a host has the Python that today's nodes need."""
INSTALLATION = ("--variant=apt", "--include=systemd-sysv,dbus,python3-venv,openssh-server", "--dpkgopt=force-unsafe-io")
"""The options of mmdebstrap. Without the last one, dpkg syncs each file that it unpacks."""
ARCHIVES = ROOT / ".cache" / "debian"


def missing() -> str:
    """Return why this machine cannot run hosts, or an empty text."""
    if packages := [package for program, package in PROGRAMS.items() if shutil.which(program) is None]:
        return f"needs Debian's packages {', '.join(packages)}"
    if shutil.which("micromamba") is None:
        return "needs micromamba"
    try:
        namespaces.check()
    except LinksError as reason:
        return str(reason)
    return ""


def run(*words: object) -> None:
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=1200)
    assert done.returncode == 0, f"{words}\n{done.stdout}{done.stderr}"


def installed_debian(release: str) -> Path:
    """Return an archive of a new installation. Making one takes a minute, so all workers and all runs of a week share it."""
    recipe = hashlib.sha256(repr(INSTALLATION).encode()).hexdigest()[:12]
    archive = ARCHIVES / f"{release}-{time.strftime('%G-week-%V')}-{recipe}.tar"
    ARCHIVES.mkdir(parents=True, exist_ok=True)
    with (ARCHIVES / f"{release}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not archive.exists():
            for outdated in ARCHIVES.glob(f"{release}-*.tar"):
                outdated.unlink()
            unfinished = ARCHIVES / f"{release}-unfinished.tar"
            run("mmdebstrap", *INSTALLATION, release, unfinished)
            unfinished.rename(archive)
    return archive


def add_new_python(root: Path) -> None:
    """Install conda-forge's Python beside Debian's."""
    place = ("--prefix", f"{root}{NEW_PREFIX}", "--relocate-prefix", NEW_PREFIX, "--always-copy")
    run("micromamba", "create", "--yes", *place, "--channel", "conda-forge", f"python={NEW_PYTHON}")
    (root / f"usr/local/bin/python{NEW_PYTHON}").symlink_to(f"{NEW_PREFIX}/bin/python{NEW_PYTHON}")


class Image:
    """`disk`: the file system of a new host. `key`: lets root log in there. `wheels`: the packages that its pip can install."""

    def __init__(self, folder: Path, debian: str = "bookworm", key: Path | None = None, *, linked_opt: bool = False) -> None:
        """`key`: that of another image; None makes a new one. `linked_opt`: /opt is a link to /var/opt, as on CoreOS."""
        self.disk, self.key, self.wheels = folder / "disk.img", key or folder / "key", folder / "wheels"
        root = folder / "root"
        root.mkdir()
        run("tar", "--extract", "--numeric-owner", "--xattrs", "--file", installed_debian(debian), "--directory", root)
        if linked_opt:
            (root / "opt").rmdir()
            (root / "opt").symlink_to("var/opt")
        add_new_python(root)
        if key is None:
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key)
        (root / "root/.ssh").mkdir(0o700, exist_ok=True)
        shutil.copy(f"{self.key}.pub", root / "root/.ssh/authorized_keys")
        (root / "root/.bashrc").write_text("umask 077\n")  # as on a hardened host
        (root / "etc/ssh/sshd_config.d/test.conf").write_text("UsePAM no\n")
        (root / "etc/pip.conf").write_text(f"[global]\nno-index = true\nfind-links = {WHEELS}\n")
        run("mke2fs", "-q", "-t", "ext4", "-d", root, self.disk, "4G")
        shutil.rmtree(root)
        names = [requirement.partition(">=")[0] for requirement in PACKAGES]
        download = (sys.executable, "-m", "pip", "download", "--only-binary=:all:", "--dest", self.wheels)
        # pip applies markers to this machine's Python, and would leave out what blake3 needs in Debian's.
        run(*download, f"--python-version={PYTHONS[debian]}", *names, "typing-extensions")
        # Release 0.4.0 asks for the versions of this machine, and they meet today's requirements, too.
        run(*download, f"--python-version={NEW_PYTHON}", *(f"{name}=={metadata.version(name)}" for name in names))
