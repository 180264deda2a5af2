"""Structured logs: one JSON object per line, to standard error or to a file.

Import this module before any other that imports structlog: see `_import_structlog`.
"""

import contextlib
import logging
import os
import sys
from collections.abc import Callable
from typing import IO, Any, Final

from node.io import private_files
from node.io.config.config import Log


def _import_structlog() -> Any:
    # If the package rich is installed, structlog imports it to print coloured tracebacks. Nodes do not print any, and the import
    # takes 0.1 s. So rich is hidden while structlog is imported.
    hidden = "rich" not in sys.modules
    if hidden:
        sys.modules["rich"] = None  # type: ignore[assignment]
    try:
        import structlog
    finally:
        if hidden:
            del sys.modules["rich"]
    return structlog


structlog: Final = _import_structlog()


class _Stream:
    """A text stream that ignores write errors. If the disk is full or nobody reads the stream any more, log lines are lost, and
    the node continues."""

    def __init__(self, stream: IO[str]) -> None:
        self._stream = stream

    def write(self, text: str) -> None:
        with contextlib.suppress(OSError, ValueError):
            self._stream.write(text)

    def flush(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            self._stream.flush()


def _open_log(path: str, flags: int) -> int:
    # A file that exists keeps its mode: the operator or logrotate may have made it for a collector of logs to read.
    return os.open(path, flags, private_files.FILE_MODE)


def set_up_logging(settings: Log) -> Callable[[], None]:
    """Configure logging for the whole process. Returns a function that opens the log file again, if there is one, after it was
    renamed for rotation. Both raise OSError if the file cannot be opened."""
    stream = open(settings.file, "a", encoding="utf-8", opener=_open_log) if settings.file else sys.stderr  # noqa: SIM115
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, settings.level.upper())),
        logger_factory=structlog.PrintLoggerFactory(_Stream(stream)),
        cache_logger_on_first_use=True,
    )

    def reopen() -> None:
        if settings.file:
            with open(settings.file, "ab", opener=_open_log) as fresh:
                os.dup2(fresh.fileno(), stream.fileno(), inheritable=False)  # atomic, so other threads may be writing

    return reopen


class RateLimitedLog:
    """Limits how often the same event is logged. Otherwise anybody who can connect to the node's port could fill its disk with
    log lines. The next line of an event says in the field `held_back` how many were suppressed."""

    MAX_KEYS: Final = 256
    """Maximum number of pairs (event, subject) that are remembered. The subject is whom or what the event is about."""

    def __init__(self, clock: Callable[[], float], every_s: float = 10.0) -> None:
        """`clock` returns seconds. `every_s`: shortest time between two lines about the same event and subject."""
        self._clock = clock
        self._every = every_s
        self._logged: dict[tuple[str, str], tuple[float, int]] = {}
        """(event, subject) -> (time until which it is suppressed, number of suppressed lines)"""

    def __call__(self, write: Callable[..., Any], event: str, subject: str, **fields: Any) -> None:
        """Log an event by calling `write(event, **fields)`, unless the same event with the same subject was logged recently.
        `subject` distinguishes events of the same name, and is not logged itself."""
        now = self._clock()
        until, suppressed = self._logged.pop((event, subject), (now, 0))
        if now < until:
            self._logged[event, subject] = (until, suppressed + 1)
            return
        if len(self._logged) >= self.MAX_KEYS:
            del self._logged[next(iter(self._logged))]
        self._logged[event, subject] = (now + self._every, 0)
        if suppressed:
            fields["held_back"] = suppressed
        write(event, **fields)
