"""The machine that a program sees. It must be the same before and after a cut, because programs write into their locks and
files which machine they are on."""

import contextlib
import fcntl
import os
import socket
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from sim import system_calls as calls
from sim.foreign.recorded_disk.device import Unsupported

HARDWARE_ADDRESS: Final = bytes.fromhex("025254000001")
_ADDRESS: Final = "192.0.2.1"
"""Reserved for examples. The usual way to find a hardware address looks only at interfaces that have an IP address."""
_MACHINE_ID, _HOSTS = Path("/etc/machine-id"), Path("/etc/hosts")
_SET_FLAGS, _SET_ADDRESS, _SET_HARDWARE_ADDRESS, _ADD_BRIDGE = 0x8914, 0x8916, 0x8924, 0x89A0
_UP, _ETHERNET, _LOOPBACK = 1, 1, 772


@dataclass(slots=True, frozen=True)
class Identity:
    """What a recording keeps of the machine, so that it can be cut on another one. An empty text means that it is not known."""

    host_name: str = ""
    machine_id: str = ""


def identity() -> Identity:
    try:
        return Identity(socket.gethostname(), _MACHINE_ID.read_text("ascii", "replace"))
    except OSError:
        return Identity(socket.gethostname())


def assume(recorded: Identity, scratch: Path) -> None:
    """Let this process, and the programs that it starts, see the machine of a recording. Call `isolate` first. Raises OSError."""
    own = identity()
    if recorded.host_name not in ("", own.host_name):
        socket.sethostname(recorded.host_name)
        if _HOSTS.exists():
            _cover(_HOSTS, _HOSTS.read_bytes() + os.fsencode(f"\n127.0.1.1 {recorded.host_name}\n"), scratch)
    if recorded.machine_id not in ("", own.machine_id) and _MACHINE_ID.exists():
        _cover(_MACHINE_ID, recorded.machine_id.encode(), scratch)


def _cover(file: Path, content: bytes, scratch: Path) -> None:
    (scratch / file.name).write_bytes(content)
    calls.bind(str(scratch / file.name), str(file))


def isolate() -> None:
    """Give this process mounts, a host name and a network of its own. The network leads nowhere. Raises Unsupported, OSError."""
    try:
        calls.private_mounts()
        calls.unshare(calls.NEW_NETWORK | calls.NEW_HOST_NAME)
        with socket.socket() as any_socket:
            _bring_up(any_socket, b"lo")
            _add_hardware_address(any_socket)
    except PermissionError:
        raise Unsupported(
            "root may not make namespaces here; a container needs the capabilities CAP_SYS_ADMIN and CAP_NET_ADMIN"
        ) from None
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]  # no proxy can be reached


def _add_hardware_address(any_socket: socket.socket) -> None:
    """A bridge without ports looks like a network card without a cable."""
    try:
        fcntl.ioctl(any_socket, _ADD_BRIDGE, struct.pack("16s", b"eth0"))
    except OSError:  # this kernel has no bridges, but the loopback can have an address, too
        with contextlib.suppress(OSError):
            fcntl.ioctl(any_socket, _SET_HARDWARE_ADDRESS, struct.pack("16sH6s16x", b"lo", _LOOPBACK, HARDWARE_ADDRESS))
        return
    fcntl.ioctl(any_socket, _SET_HARDWARE_ADDRESS, struct.pack("16sH6s16x", b"eth0", _ETHERNET, HARDWARE_ADDRESS))
    fcntl.ioctl(any_socket, _SET_ADDRESS, struct.pack("16sH2x4s16x", b"eth0", socket.AF_INET, socket.inet_aton(_ADDRESS)))
    _bring_up(any_socket, b"eth0")


def _bring_up(any_socket: socket.socket, interface: bytes) -> None:
    fcntl.ioctl(any_socket, _SET_FLAGS, struct.pack("16sH22x", interface, _UP))
