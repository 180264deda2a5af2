"""Finds free ports on this machine."""

import secrets
import socket
from collections.abc import Container, Iterable
from pathlib import Path
from typing import Final

HOST: Final = "127.0.0.1"
FIRST_PORT: Final = 10_000
LAST_PORT: Final = 65_535


class NoPorts(Exception):
    """There are not enough consecutive free ports in the range that was searched."""


def ephemeral() -> tuple[int, int]:
    """Return the first and last port that the kernel uses for outgoing connections. A listener cannot use a port while such a
    connection has it."""
    try:
        low, high = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text(encoding="ascii").split()
        return int(low), int(high)
    except OSError, ValueError:
        return 32_768, 60_999


def is_free(port: int) -> bool:
    """Return whether a listener can use this port now."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
            probe.listen(1)  # with SO_REUSEADDR, two sockets may bind the port, but only one may listen
        except OSError:
            return False
    return True


def first_taken(ports: Iterable[int], reserved: Container[int] = ()) -> int | None:
    """Return the first port that is `reserved` or not free, or None."""
    return next((port for port in ports if port in reserved or not is_free(port)), None)


def find_row(count: int, reserved: Container[int] = ()) -> int:
    """Return the first of `count` consecutive free ports. Avoids the range of outgoing connections if there is enough room.
    `reserved`: ports that count as taken even if nobody listens on them.

    The search starts at a random port, so that clusters created at the same time rarely conflict. Raises NoPorts.
    """
    low, high = ephemeral()
    spans = [(FIRST_PORT, low), (high + 1, LAST_PORT + 1)]
    first, end = max(spans, key=lambda span: span[1] - span[0])
    if end - first < 4 * count:
        first, end = FIRST_PORT, LAST_PORT + 1
    room = end - first - count + 1
    start = secrets.randbelow(room)
    step = 0
    while step < room:
        place = (start + step) % room
        base = first + place
        # Start with the last port of the range: the search can then continue after the highest port in use.
        taken = first_taken(range(base + count - 1, base - 1, -1), reserved)
        if taken is None:
            return base
        step += min(taken - base + 1, room - place)  # after the last place, go on with the first
    raise NoPorts(f"no {count} consecutive ports are free between {first} and {end - 1}")
