"""Checks the arguments of a `Client`, before anything is sent.

A node closes the connection over which a malformed message came, so one wrong argument would also hold up all other calls.
"""

import math
import operator
import reprlib
from collections.abc import Iterable
from os import PathLike
from typing import Any, Final

from node.io.client.query_state import QueryOptions
from node.io.client.types import BadCommand, BadQuery, Settings
from node.plain import plain
from node.protocol import Consistency
from node.ranking.commands import CommandError

_LONGEST_AGE_MS: Final = (1 << 63) // 1000
"""A message has 64 bits for an age in microseconds. No state is this old, so a higher `max_age_ms` means the same."""


class WrongWriteArgument(BadCommand, CommandError, TypeError):
    """An argument of a write has the wrong shape or type. Nothing was sent. The other base classes are what the encoders raise
    for such arguments, and what programs may therefore catch."""


class WrongQueryArgument(BadQuery, TypeError):
    """An argument of a query has the wrong shape or type."""

    def __init__(self, text: str) -> None:
        super().__init__(text, {})


Refusal = type[WrongWriteArgument] | type[WrongQueryArgument]


def shown(value: object) -> str:
    """Return a value as a short text for an error message. A table or an array is only named."""
    if getattr(value, "shape", ()):
        return f"a {type(value).__name__}"
    return reprlib.repr(value)


def encoded(value: object, what: str, refusal: Refusal) -> bytes:
    """Return a command or a query as bytes. `what`: `command` or `query`."""
    if isinstance(value, bytes):
        return value  # with its type, which may name its machine (`node.encoded`)
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    call = "submit(commands.observe([(user, item)]))" if what == "command" else "query(queries.rank(user))"
    raise refusal(f"a {what} must be bytes, not {shown(value)}; encode it first, as in {call}")


def command_list(commands: object) -> list[bytes]:
    """Return all commands, so that none is sent if a later one is wrong or a generator fails."""
    if isinstance(commands, str | bytes | bytearray | memoryview) or not isinstance(commands, Iterable):
        raise WrongWriteArgument(f"submit_many takes a list of commands, not {shown(commands)}; for one, call submit(command)")
    return [one if isinstance(one, bytes) else encoded(one, "command", WrongWriteArgument) for one in commands]


def duration[Number: float](value: Number, name: str, refusal: Refusal) -> Number:
    """Return a time as Python's number, and refuse what is no number. With NaN, the time would never be over."""
    try:
        if not math.isnan(value):
            number: Number = plain(value)
            return number
    except TypeError:
        pass
    unit = "milliseconds" if name.endswith("_ms") else "seconds"
    raise refusal(f"{name} must be a number of {unit}, as in {name}=500, not {shown(value)}")


def _whole_number(value: Any, name: str, example: str) -> int:
    """Return an argument of a query as an integer from 0. `example`: a right call."""
    try:
        if 0 <= (number := operator.index(value)) < 1 << 63:
            return number
    except TypeError:
        pass
    raise WrongQueryArgument(f"{name} must be an integer from 0 to 2**63 - 1, not {shown(value)}; write {example}")


def log_index(value: Any) -> int:
    """Return the argument `min_index`."""
    return _whole_number(value, "min_index", "min_index=index, with the index that a write has returned")


def check_query(options: QueryOptions, prefer: object) -> None:
    """Check the arguments of `Client.query`, and convert them to the types that a message has."""
    if prefer is not None and not isinstance(prefer, str):
        raise WrongQueryArgument(f'prefer must name one node or domain, as in prefer="n1", not {shown(prefer)}')
    options.query = encoded(options.query, "query", WrongQueryArgument)
    if type(options.consistency) is not Consistency:
        options.consistency = _consistency(options.consistency, "consistency")
    if options.fallback is not None:
        options.fallback = _consistency(options.fallback, "fallback")
        options.fallback_after_ms = duration(options.fallback_after_ms, "fallback_after_ms", WrongQueryArgument)
    if options.hedge_ms is not None:
        options.hedge_ms = duration(options.hedge_ms, "hedge_ms", WrongQueryArgument)
    options.timeout_ms = duration(options.timeout_ms, "patience_ms", WrongQueryArgument)
    options.max_age_ms = min(_whole_number(options.max_age_ms, "max_age_ms", "max_age_ms=500"), _LONGEST_AGE_MS)
    options.min_index = log_index(options.min_index)


def check_connection(members: Iterable[object], tls: object, settings: object) -> None:
    """Check the arguments of `open_client`. Raises TypeError."""
    if any(isinstance(member, str | tuple | dict) for member in members):
        raise TypeError(f'pass the folder of a cluster, as in SyncClient("clusters/default"), not {shown(members)}')
    if isinstance(tls, str | PathLike | bool | tuple | dict):
        raise TypeError(f"tls must be TlsFiles(ca, certificate, key) or an SSL context, not {shown(tls)}")
    if settings and not isinstance(settings, Settings):
        raise TypeError(f"settings must be a ClientSettings, as in ClientSettings(window=64), not {shown(settings)}")


def _consistency(value: Any, name: str) -> Consistency:
    """Return a consistency, which may be given as its number."""
    try:
        return Consistency(value)
    except ValueError:
        raise WrongQueryArgument(
            f"{name} must be Consistency.ANY, Consistency.BOUNDED or Consistency.LINEARIZABLE, not {shown(value)}"
        ) from None
