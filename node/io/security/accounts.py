"""Tells which account of this machine has opened a loopback connection, and whether that account may use a plain HTTP port.

Both ends of such a connection are sockets of the same kernel, which records who has created each. One query over netlink
(sock_diag(7)) finds the other end by its addresses, in a few microseconds. A kernel without that interface lists its sockets in
/proc/net, which takes milliseconds to read. If neither names an account, the connection is a stranger's."""

import contextlib
import os
import socket
import struct
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from node.system import user_id

EVERYBODY: Final = "*"
"""In `http_accounts`: all accounts, and also connections whose account is unknown."""
STRANGERS_HOST: Final = "127.255.0.1"
"""A forwarder of ours connects from this address when it passes on a stranger's connection. Otherwise the stranger would get the
rights of the forwarder's account."""
ROOT: Final = 0

_ESTABLISHED: Final = 1
_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_REQUEST_FLAG: Final = 1
_QUERY_BYTES: Final = 72
_QUERY_HEAD: Final = struct.Struct("=IHH8xBB6x")
"""`nlmsghdr` (length, type, flags), and `inet_diag_req_v2` (family, protocol) up to the socket's id."""
_ENDS: Final = struct.Struct("!HH16s16s")
"""The beginning of `inet_diag_sockid`: the ports of the wanted socket and of its peer, then their addresses."""
_QUERY_TAIL: Final = struct.pack("=Iq", 1, -1)
"""The rest of it: the loopback interface, which always has the number 1, and no cookie."""
_REPLY: Final = struct.Struct("=4xH11xB62xII")
"""The type of a reply and, from its `inet_diag_msg`, the socket's state, account and inode."""
_REPLY_BYTES: Final = 4096
_ALL_IDS: Final = 2**32 - 1
_TABLES: Final = Path("/proc/net")


class Accounts:
    """The accounts that may use a port: that of this process, root, the one that has started this process through sudo, and the
    `further` ones. Use an object in one thread only."""

    def __init__(self, further: Sequence[str] = ()) -> None:
        """`further`: names or numbers of accounts, or `EVERYBODY`. Names that this machine does not know are left out."""
        self._admits_everybody = EVERYBODY in further
        named = [user_id(name) for name in (*further, os.environ.get("SUDO_UID", "")) if name not in ("", EVERYBODY)]
        self._admitted = {os.geteuid(), ROOT, *named} - {None, _id_of_outsiders()}
        self._kernel: socket.socket | None = None

    def admit(self, connection: socket.socket, peer: tuple[Any, ...]) -> bool:
        """Return whether an accepted connection is open, and belongs to one of the accounts. `peer`: the address that `accept`
        has returned with it."""
        try:
            is_welcome = self._admits_everybody or self._account(connection, peer) in self._admitted
            # This comes last. If the connection had ended before the query, the same addresses could be somebody else's by then.
            return is_welcome and _is_open(connection)
        except OSError:
            return False

    def close(self) -> None:
        """Close the socket over which the kernel is asked."""
        if self._kernel is not None:
            self._kernel.close()
            self._kernel = None

    def _account(self, connection: socket.socket, peer: tuple[Any, ...]) -> int | None:
        if peer[0] == STRANGERS_HOST:
            return None
        own = connection.getsockname()
        family = socket.AF_INET if len(own) == 2 else socket.AF_INET6
        try:
            reply = self._ask_kernel(family, peer, own)
        except OSError:
            reply = b""

        if len(reply) >= _REPLY.size:
            kind, state, account, inode = _REPLY.unpack_from(reply)
            if kind == _SOCK_DIAG_BY_FAMILY:
                # A socket that its program has closed has no inode, and may read as root's. And if no connection has these
                # addresses, the kernel describes a socket that listens on the peer's port.
                return int(account) if inode and state == _ESTABLISHED else None

        # A kernel that lacks the interface for TCP gives the same error as for a socket that is gone.
        return _listed_account(peer, own) if _is_open(connection) else None

    def _ask_kernel(self, family: int, peer: tuple[Any, ...], own: tuple[Any, ...]) -> bytes:
        if self._kernel is None:
            self._kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, _NETLINK_SOCK_DIAG)
        head = _QUERY_HEAD.pack(_QUERY_BYTES, _SOCK_DIAG_BY_FAMILY, _REQUEST_FLAG, family, socket.IPPROTO_TCP)
        ends = _ENDS.pack(peer[1], own[1], socket.inet_pton(family, peer[0]), socket.inet_pton(family, own[0]))
        try:
            # The reply is there when `send` returns.
            self._kernel.send(head + ends + _QUERY_TAIL)
            return self._kernel.recv(_REPLY_BYTES)
        except BaseException:
            self.close()  # or a reply that was not read would be taken for that of the next query
            raise


def unknown(names: Sequence[str]) -> list[str]:
    """Return the names in `http_accounts` that stand for nobody on this machine."""
    return [name for name in names if name != EVERYBODY and user_id(name) is None]


def refusal(files: str) -> str:
    """Return what a stranger is told. `files`: where the setting belongs."""
    return (
        "this port serves only the account that runs it, and root. To let another account in, write"
        f' http_accounts = ["NAME"] at the top of {files}, and restart. "{EVERYBODY}" lets in all, also where the kernel cannot'
        " tell who has connected"
    )


def _is_open(connection: socket.socket) -> bool:
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == _ESTABLISHED


def _id_of_outsiders() -> int | None:
    """In a user namespace, such as that of a container without root, all accounts outside it have the same number. Return that
    number, or None if this process can tell all accounts apart."""
    try:
        ranges = Path("/proc/self/uid_map").read_text(encoding="ascii").splitlines()
    except OSError:
        return None
    if sum(int(line.split()[2]) for line in ranges) == _ALL_IDS:
        return None
    with contextlib.suppress(OSError):
        return int(Path("/proc/sys/kernel/overflowuid").read_text(encoding="ascii"))
    return 65534


def _listed_account(peer: tuple[Any, ...], own: tuple[Any, ...]) -> int | None:
    """Return the account of the open socket that is connected from `peer` to `own`, by the tables in /proc/net."""
    for table, family in (("tcp", socket.AF_INET), ("tcp6", socket.AF_INET6)):
        with contextlib.suppress(OSError):
            wanted = f" {_as_listed(peer, family)} {_as_listed(own, family)} {_ESTABLISHED:02X} "
            for line in (_TABLES / table).read_text(encoding="ascii").splitlines():
                if wanted in line:
                    account, _, inode = line.split()[7:10]
                    return int(account) if int(inode) else None
    return None


def _as_listed(address: tuple[Any, ...], family: int) -> str:
    """Return an address as the table of a family writes it. Raises OSError if it cannot be in that table."""
    # A socket of IPv6 can connect to an address of IPv4, which it then writes with this prefix.
    host = address[0].removeprefix("::ffff:")
    if family == socket.AF_INET6 and ":" not in host:
        host = f"::ffff:{host}"
    packed = socket.inet_pton(family, host)
    words = [int.from_bytes(packed[start : start + 4], sys.byteorder) for start in range(0, len(packed), 4)]
    return "".join(f"{word:08X}" for word in words) + f":{address[1]:04X}"
