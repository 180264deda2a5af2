"""The few system calls that Python does not offer: mounting, namespaces, privileges, files in memory, and loop devices."""

import contextlib
import ctypes
import errno
import fcntl
import os
import signal
import stat
import struct
from collections.abc import Iterable, Iterator
lazy from typing import BinaryIO, Final  # each `sim.foreign.keeper` imports this module, and must start quickly

_libc: Final = ctypes.CDLL(None, use_errno=True)
NEW_MOUNTS, NEW_IPC, _NEW_USER, NEW_PID, NEW_NETWORK = 0x20000, 0x8000000, 0x10000000, 0x20000000, 0x40000000
NEW_HOST_NAME: Final = 0x4000000
_PR_SET_SECCOMP, _SECCOMP_FILTER, _INSTRUCTION_BYTES = 22, 2, 8
_AT_CURRENT_FOLDER, _AT_FOLLOW, _MAX_HANDLE_BYTES = -100, 0x400, 128
_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER, _PR_SET_NO_NEW_PRIVS, _PR_CAP_AMBIENT, _AMBIENT_RAISE = 1, 36, 38, 47, 2
_CAP_NET_ADMIN, _CAP_SYS_ADMIN, _CAPABILITY_VERSION = 12, 21, 0x20080522
_MS_BIND, _MS_REC, _MS_PRIVATE, _MS_SLAVE, _MS_SHARED = 1 << 12, 1 << 14, 1 << 18, 1 << 19, 1 << 20
_MNT_DETACH, _SHUT_RDWR = 2, 2

_LOOP_GET_FREE, _LOOP_CONFIGURE, _FLUSH_BUFFERS = 0x4C82, 0x4C0A, 0x1261
_AUTOCLEAR, _DIRECT_IO = 4, 16
_LOOP_MAJOR: Final = 7
_LOOP_CONFIG: Final = struct.Struct("<II52xI240x")
"""File descriptor, block size, flags; the rest is zero."""

_earlier_mounts: list[int] = []
"""Descriptors of the mount namespaces that `private_mounts` has left."""


def _check(result: int, what: str) -> None:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{what}: {os.strerror(code)}")


def mount(source: str, target: str, kind: str, flags: int = 0, options: str = "") -> None:
    """Mount a file system of the type `kind`. Raises OSError."""
    arguments = [os.fsencode(text) for text in (source, target, kind)]
    _check(_libc.mount(*arguments, ctypes.c_ulong(flags), options.encode()), f"mount {kind} on {target}")


def unmount(target: str, lazily: bool = False) -> None:
    """Unmount a file system. `lazily`: it loses its place at once, and ends when its last file is closed. Raises OSError."""
    _check(_libc.umount2(os.fsencode(target), _MNT_DETACH if lazily else 0), f"unmount {target}")


def bind(source: str, target: str) -> None:
    """Show a file, or a folder with the mounts in it, in a second place. Raises OSError."""
    mount(source, target, "", _MS_BIND | _MS_REC)


def cover(folder: str, names: Iterable[str], mode: int) -> None:
    """Cover a folder with one in memory that has this mode, and shows only these of its entries. Raises OSError."""
    below = os.open(folder, os.O_PATH)
    try:
        mount("ridethrough", folder, "tmpfs", options=f"mode={mode:o}")
        for name in names:
            source, target = f"/proc/self/fd/{below}/{name}", os.path.join(folder, name)
            with contextlib.suppress(FileNotFoundError):  # it was removed meanwhile
                if os.path.islink(source):
                    os.symlink(os.readlink(source), target)
                else:
                    (os.mkdir if os.path.isdir(source) else os.mknod)(target)
                    bind(source, target)
    finally:
        os.close(below)


def sync_file_system(descriptor: int) -> None:
    """Sync the file system that a descriptor is on. Raises OSError."""
    _check(_libc.syncfs(descriptor), "syncfs")


def memory_file(name: str) -> int:
    """Return the descriptor of a new file that exists only in memory. Raises OSError.

    Pythons that were built for an old C library, such as those of conda-forge, lack `os.memfd_create`."""
    descriptor: int = _libc.memfd_create(name.encode(), 0)
    _check(descriptor, "memfd_create")
    return descriptor


def end_with_parent() -> None:
    """Let the kernel kill this process when the thread that started it ends."""
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def private_mounts(for_good: bool = False) -> None:
    """Give this process mounts of its own. Nobody else sees what it mounts from now on, and the kernel unmounts everything when
    the last process that shares these mounts has ended, even if it was killed. `for_good`: keep no way back, which would keep
    the earlier mounts alive. Raises OSError."""
    first = os.open("/proc/thread-self/ns/mnt", os.O_RDONLY)
    try:
        unshare(NEW_MOUNTS)
    except OSError:
        os.close(first)
        raise
    if for_good:
        os.close(first)
    else:
        _earlier_mounts.append(first)
    mount("none", "/", "", _MS_REC | _MS_PRIVATE)
    mount("none", "/", "", _MS_REC | _MS_SHARED)  # only with the children that call `follow_mounts`


def has_private_mounts() -> bool:
    """Return whether `private_mounts` is in effect for the calling thread."""
    return bool(_earlier_mounts) and not os.path.samestat(os.fstat(_earlier_mounts[0]), os.stat("/proc/thread-self/ns/mnt"))


def leave_private_mounts() -> None:
    """Undo `private_mounts` in a child that must not keep its parent's file systems mounted. For `preexec_fn`."""
    if _earlier_mounts:
        _libc.setns(_earlier_mounts[0], NEW_MOUNTS)  # refused in a user namespace, where no disk can be mounted anyway


def follow_mounts() -> None:
    """In a new mount namespace: keep its mounts from the parent's, but let go of whatever that one unmounts. Raises OSError."""
    mount("none", "/", "", _MS_REC | _MS_SLAVE)


def unshare(kinds: int) -> None:
    """Move the calling thread to new namespaces. Raises OSError."""
    _check(_libc.unshare(kinds), "unshare")


def enter(namespace: int) -> None:
    """Move the calling thread to the namespace of a descriptor. Raises OSError."""
    _check(_libc.setns(namespace, 0), "setns")


def own_user_namespace(kinds: int) -> None:
    """`unshare` for an ordinary user, in a process with one thread. It keeps its ids. It, and the programs that it starts, may
    manage the mounts and networks of the new namespaces. Raises OSError."""
    uid, gid = os.geteuid(), os.getegid()
    unshare(_NEW_USER | kinds)
    for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", f"{gid} {gid} 1")):
        with open(f"/proc/self/{name}", "wb", 0) as file:
            file.write(text.encode())
    _set_capabilities(1 << _CAP_NET_ADMIN | 1 << _CAP_SYS_ADMIN)
    for capability in (_CAP_NET_ADMIN, _CAP_SYS_ADMIN):
        _check(_libc.prctl(_PR_CAP_AMBIENT, _AMBIENT_RAISE, capability, 0, 0), "prctl")


def user_namespaces_work() -> bool:
    """Try `own_user_namespace` in a child, because it cannot be undone, and some kernels refuse only its later steps."""
    child = os.fork()
    if child == 0:
        try:
            own_user_namespace(NEW_MOUNTS)
            follow_mounts()
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(child, 0)[1] == 0


def _set_capabilities(mask: int) -> None:
    header = ctypes.create_string_buffer(struct.pack("Ii", _CAPABILITY_VERSION, 0))
    _check(_libc.capset(header, struct.pack("6I", mask, mask, mask, 0, 0, 0)), "capset")


def drop_privileges() -> None:
    """Give up all capabilities, and the means to gain any, such as setuid programs. Raises OSError."""
    _set_capabilities(0)
    _check(_libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl")


def filter_system_calls(instructions: bytes) -> None:
    """Install a seccomp filter for this process and all that it starts. Call `drop_privileges` first. Raises OSError."""
    in_memory = ctypes.create_string_buffer(instructions)
    program = struct.pack("HP", len(instructions) // _INSTRUCTION_BYTES, ctypes.addressof(in_memory))
    _check(_libc.prctl(_PR_SET_SECCOMP, ctypes.c_ulong(_SECCOMP_FILTER), program, 0, 0), "seccomp")


def file_identity(path: str | os.PathLike[str], follow: bool = False) -> str:
    """Return the handle of a file. Like the number of its inode, it survives a rename and a new mount, but it is never given to
    another file. `follow`: whether to follow a symbolic link. Raises OSError."""
    handle = ctypes.create_string_buffer(struct.pack("I", _MAX_HANDLE_BYTES), 8 + _MAX_HANDLE_BYTES)
    mount_id = ctypes.byref(ctypes.c_int())
    flags = _AT_FOLLOW if follow else 0
    _check(_libc.name_to_handle_at(_AT_CURRENT_FOLDER, os.fsencode(path), handle, mount_id, flags), "name_to_handle_at")
    return handle.raw[8 : 8 + struct.unpack_from("I", handle)[0]].hex()


def adopt_orphans() -> None:
    """Make this process, instead of process 1, the new parent of orphaned descendants, so that it can reap them."""
    _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def hang_up(socket: int) -> None:
    """End a connection for all processes that share it."""
    _libc.shutdown(socket, _SHUT_RDWR)


class Loop:
    """A loop device: a block device whose content is a file."""

    def __init__(self, device: int, path: str) -> None:
        self.path = path
        self._device = device

    def holds(self, descriptor: int) -> bool:
        """Return whether an open file is in a file system on this device."""
        return os.fstat(descriptor).st_dev == os.fstat(self._device).st_rdev

    def forget(self) -> None:
        """Drop what the kernel remembers of the content, because the file was changed. Raises OSError."""
        fcntl.ioctl(self._device, _FLUSH_BUFFERS)


def _open_loop(path: str, number: int) -> BinaryIO:
    """A container has a copy of /dev from the time of its start. A loop device that the kernel made later has no node there."""
    try:
        if not os.path.exists(path):
            major, minor = _LOOP_MAJOR, number
            # The minor number is another one if loop devices may have partitions.
            with contextlib.suppress(FileNotFoundError), open(f"/sys/block/loop{number}/dev", "rb") as numbers:
                major, minor = map(int, numbers.read().split(b":"))
            with contextlib.suppress(FileExistsError):  # another process has just made it
                os.mknod(path, stat.S_IFBLK | 0o600, os.makedev(major, minor))
        return open(path, "r+b", 0)
    except OSError as error:
        advice = "start a container with --privileged, or with the host's devices (-v /dev:/dev)"
        raise OSError(error.errno, f"cannot make or open the loop device {path} ({error.strerror}); {advice}") from error


@contextlib.contextmanager
def loop_device(file: str) -> Iterator[Loop]:
    """Attach a free loop device to a file. The kernel detaches it when it is neither open nor mounted any more, also if this
    process was killed. Raises OSError."""
    with open("/dev/loop-control", "rb") as control, open(file, "r+b", 0) as backing:
        while True:
            number = fcntl.ioctl(control, _LOOP_GET_FREE)
            path = f"/dev/loop{number}"
            with _open_loop(path, number) as device:
                try:
                    fcntl.ioctl(device, _LOOP_CONFIGURE, _LOOP_CONFIG.pack(backing.fileno(), 512, _AUTOCLEAR | _DIRECT_IO))
                except OSError as error:
                    if error.errno == errno.EBUSY:
                        continue  # another process has just taken this device
                    text = f"cannot attach {path}, which needs Linux 5.8 or newer: {error.strerror}"
                    raise OSError(error.errno, text) from error
                backing.close()  # the device has its own reference
                yield Loop(device.fileno(), path)
                return
