"""Opens TCP connections to hosts by name, also while name servers are slow or down.

A power cut can take a name server with it. Each lookup then takes 5 s or more, which is longer than an attempt to connect may
take. So a lookup is not part of an attempt: it runs in its own thread, and later attempts use its result. An outdated address
does no harm, because the other side must prove its identity with its certificate.
"""

import contextlib
import ipaddress
import os
import socket
import threading
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import trio

from node.io import fork

FRESH_S: Final = 0.05
"""How long an attempt waits for a new lookup although it knows addresses. A healthy name server answers within this time, so a
host that has moved is found at once."""
NEXT_ADDRESS_S: Final = 0.25
"""If an address has not answered after this time, the next one is tried as well (RFC 8305, section 5)."""


@dataclass(slots=True)
class _Name:
    """What is known about one host name."""

    addresses: Sequence[str] = ()
    """The result of the last lookup that succeeded."""
    error: str = ""
    """Why the last lookup failed; empty if it did not."""
    running: bool = False
    waiting: set[Callable[[], None]] = field(default_factory=set)
    """Functions to call when the running lookup ends."""


class Resolver:
    """Looks up host names, and remembers their addresses. At most one lookup of a name runs at a time. All threads and trio loops
    may share one object."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._names: dict[str, _Name] = {}

    def after_fork(self) -> None:
        """Forget the running lookups, because a child process does not have their threads."""
        self._lock = threading.Lock()
        self._names = {host: _Name(name.addresses) for host, name in self._names.items()}

    async def addresses(self, host: str, timeout_s: float) -> Sequence[str]:
        """Return the IP addresses of a host, and begin a new lookup unless one runs. If none has succeeded yet, wait up to
        `timeout_s` for it, and raise OSError if there is still no address."""
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(host)
            return [host]
        ended, token = trio.Event(), trio.lowlevel.current_trio_token()

        def wake() -> None:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(ended.set)

        with self._lock:
            name = self._names.setdefault(host, _Name())
            if name.addresses:
                timeout_s = 0.0 if name.running else min(timeout_s, FRESH_S)
            if not name.running:
                self._begin(host, name)
            if name.running:
                name.waiting.add(wake)
            else:
                ended.set()
        try:
            with trio.move_on_after(timeout_s):
                await ended.wait()
        finally:
            with self._lock:
                name.waiting.discard(wake)
        if not name.addresses:
            raise OSError(f"cannot look up {host}: {name.error or 'no name server has answered yet'}")
        return name.addresses

    def _begin(self, host: str, name: _Name) -> None:
        try:
            threading.Thread(target=self._look_up, args=(host, name), name=f"lookup {host}", daemon=True).start()
        except RuntimeError as error:
            name.error = str(error)
        else:
            name.running = True

    def _look_up(self, host: str, name: _Name) -> None:
        found: list[str] = []
        problem = ""
        try:
            for *_, place in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM):
                found.append(f"{place[0]}%{place[3]}" if len(place) == 4 and place[3] else str(place[0]))
        except OSError as error:
            problem = (error.strerror or str(error)).lower()
        except UnicodeError as error:  # a part of the name is too long
            problem = str(error)
        finally:
            with self._lock:
                name.addresses, name.error, name.running = found or name.addresses, problem, False
                for wake in name.waiting:
                    wake()


_resolver: Final = Resolver()
if hasattr(os, "register_at_fork"):  # clients also run on systems without fork
    os.register_at_fork(after_in_child=_resolver.after_fork)


async def wait_for_any(hosts: Iterable[str], timeout_s: float) -> None:
    """Look up all these hosts. Returns when one has an address, when all lookups have failed, or after `timeout_s`. For programs
    that run briefly, and whose time limits should not include the first lookup."""
    async with trio.open_nursery() as nursery:

        async def look_up(host: str) -> None:
            with contextlib.suppress(OSError):
                await _resolver.addresses(host, timeout_s)
                nursery.cancel_scope.cancel()

        for host in hosts:
            nursery.start_soon(look_up, host)


async def _connect(address: str, port: int) -> trio.SocketStream:
    """Like `trio.open_tcp_stream` for an IP address, but forked children do not keep the connection open."""
    with fork.postponed():
        sock = trio.socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
        fork.keep_from_children(sock)
    try:
        await sock.connect((address, port))
    except BaseException:
        sock.close()
        raise
    return trio.SocketStream(sock)


async def open_stream(host: str, port: int, lookup_s: float) -> trio.SocketStream:
    """Connect to the first address of a host that answers. `lookup_s`: the longest wait for a name whose addresses are not known
    yet. Raises OSError."""
    addresses = await _resolver.addresses(host, lookup_s)
    if len(addresses) == 1:
        return await _connect(addresses[0], port)
    opened: list[trio.SocketStream] = []
    errors: list[OSError] = []

    async def attempt(address: str, failed: trio.Event) -> None:
        try:
            opened.append(await _connect(address, port))
            nursery.cancel_scope.cancel()
        except OSError as error:
            errors.append(error)
            failed.set()

    try:
        async with trio.open_nursery() as nursery:
            for address in addresses:
                failed = trio.Event()
                nursery.start_soon(attempt, address, failed)
                with trio.move_on_after(NEXT_ADDRESS_S):
                    await failed.wait()
        if not opened:
            raise errors[-1]
        return opened.pop(0)
    finally:
        for stream in opened:
            stream.socket.close()
