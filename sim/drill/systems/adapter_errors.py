"""Counts what the methods of a system's adapter (its `System`) have raised, so that the verdict can show it."""

import sysconfig
import threading
import traceback
from collections import Counter
from typing import Final

from node import escape
from sim.check.records import AdapterErrorRecord
from sim.systems.system import Refused, System

_BUGS: Final = (TypeError, AttributeError, NameError, ImportError, SyntaxError, ZeroDivisionError, RecursionError, SystemExit)
"""What no failure of a server explains. A KeyError or a ValueError is not among them: half an answer causes those too."""
_LIBRARIES: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


class WrongResult(TypeError):
    """A method has returned something that its contract does not allow."""


class ReturnedFalse(Exception):
    """`write` has returned False. By its contract that is an acknowledgement, but the adapter may have meant a failure."""


def is_bug(system: System, error: BaseException, kinds: tuple[type[BaseException], ...] = _BUGS) -> bool:
    """Return whether an exception is of these kinds and was raised by the adapter's own code. Client libraries raise all kinds of
    exceptions when a connection breaks."""
    if isinstance(error, WrongResult | NameError | ImportError):
        return True
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    if not isinstance(error, kinds) or not frames:
        return False
    own_modules = {kind.__module__ for kind in type(system).__mro__}
    return frames[-1].f_globals.get("__name__") in own_modules or not frames[-1].f_code.co_filename.startswith(_LIBRARIES)


def describe(error: BaseException) -> str:
    """Return the type and the text of an exception, in one short line."""
    return escape.one_line(f"{type(error).__name__}: {error}")[:300]


class AdapterErrors:
    """The outcomes of all calls in a run. The threads of all connections write to it."""

    def __init__(self, system: System) -> None:
        self._system = system
        self._lock = threading.Lock()
        self._returned: Counter[str] = Counter()
        self._errors: dict[tuple[str, str, bool], AdapterErrorRecord] = {}

    def returned(self, method: str) -> None:
        """Note that a call has succeeded."""
        with self._lock:
            self._returned[method] += 1

    def raised(self, method: str, node: str, error: BaseException) -> None:
        """Note that a call has failed. Of each type of exception, the first is kept as an example."""
        bug, example = is_bug(self._system, error), describe(error)
        if bug and error.__traceback__ is not None and not isinstance(error, WrongResult):
            place = traceback.extract_tb(error.__traceback__)[-1]
            example += f" ({place.filename.rpartition('/')[2]}, line {place.lineno})"
        first = AdapterErrorRecord(
            method=method,
            type=type(error).__name__,
            example=example,
            count=0,
            nodes=[],
            returned=0,
            bug=bug,
            refusal=isinstance(error, Refused),
        )
        with self._lock:
            row = self._errors.setdefault((method, type(error).__name__, bug), first)
            row["count"] += 1
            row["nodes"] = sorted({*row["nodes"], node})

    def records(self) -> list[AdapterErrorRecord]:
        """Return a row for each method and type of exception."""
        with self._lock:
            rows = [self._errors[key].copy() for key in sorted(self._errors)]
            for row in rows:
                row["returned"] = self._returned[row["method"]]
        return rows
