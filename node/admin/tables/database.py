"""A temporary DuckDB database, which reaches neither the network nor any file outside its own private folder."""

import shutil
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, Final

lazy import duckdb

from node import system
from node.io.file_lookup import glob

MEMORY_MB: Final = 400
"""DuckDB moves what exceeds this to the folder."""
_COLUMN_MB: Final = 0.5
MAX_THREADS: Final = 4
"""Each thread needs its own buffers."""
_PREFIX: Final = "ridethrough-table-"
_LOCKED_WITHIN_S: Final = 60
"""A folder is made first and locked then, so a younger one may be in use although it has no lock."""


class QueryError(Exception):
    """DuckDB cannot carry out a query on this data. The text is the first line of its message."""


class Database:
    """All methods raise QueryError, and OSError if the folder is full."""

    def __init__(self, stack: ExitStack) -> None:
        """`stack` removes the database and its folder."""
        with suppress(OSError):  # the folder for temporary files need not be readable
            _remove_abandoned_folders()
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=_PREFIX)))
        stack.enter_context(system.locked(self._folder))
        self._numbers = count()

        settings: dict[str, Any] = {
            "autoinstall_known_extensions": False,
            "autoload_known_extensions": False,
            "memory_limit": f"{MEMORY_MB}MB",
            "temp_directory": str(self._folder / "spilled"),
            "threads": min(system.cores(), MAX_THREADS),
        }
        self._connection = stack.enter_context(duckdb.connect(config=settings))
        self.run("SET enable_progress_bar = false; SET TimeZone = 'UTC'")
        self.run(f"SET allowed_directories = [{literal(str(self._folder))}]; SET enable_external_access = false")

    def make_room_for(self, columns: int) -> None:
        """Each column of a table takes buffers, however few rows it has."""
        self.run(f"SET memory_limit = '{MEMORY_MB + columns * _COLUMN_MB:.0f}MB'")

    def new_name(self) -> str:
        """Return a name that no table has."""
        return f"t{next(self._numbers)}"

    def new_path(self) -> Path:
        """Return a path in the folder that no file has."""
        return self._folder / self.new_name()

    def run(self, sql: str) -> None:
        with _translated_errors():
            self._connection.execute(sql)

    def rows(self, sql: str) -> list[Any]:
        with _translated_errors():
            return self._connection.execute(sql).fetchall()

    def value(self, sql: str) -> Any:
        """Return the first value of a query that has exactly one row."""
        (row,) = self.rows(sql)
        return row[0]

    def arrays(self, sql: str) -> dict[str, Any]:
        """Return the result by columns, as NumPy arrays. They are masked where there is a NULL."""
        with _translated_errors():
            return self._connection.execute(sql).fetchnumpy()

    def append(self, table: str, arrays: Mapping[str, Any]) -> None:
        """Add rows to a table. `arrays`: column -> NumPy array."""
        with _translated_errors():
            self._connection.register("appended", arrays)
            self._connection.execute(f"INSERT INTO {table} BY NAME FROM appended")
            self._connection.unregister("appended")


def literal(text: str) -> str:
    """Return a text as SQL. With parameters instead, DuckDB would import pandas, which takes longer than reading a small file."""
    whole = text.encode(errors="backslashreplace").decode()
    return "'" + whole.replace("'", "''").replace("\0", "' || chr(0) || '") + "'"


def literals(texts: Iterable[str]) -> str:
    """Return a list of texts as SQL."""
    return f"[{', '.join(map(literal, texts))}]"


@contextmanager
def _translated_errors() -> Iterator[None]:
    try:
        yield
    except duckdb.IOException as error:
        raise OSError(_first_line(error)) from None
    except duckdb.Error as error:
        raise QueryError(_first_line(error)) from None
    except RuntimeError as error:
        if isinstance(error.__cause__, KeyboardInterrupt):
            raise error.__cause__ from None
        raise


def _first_line(error: Exception) -> str:
    return str(error).partition("\n")[0][:200]


def _remove_abandoned_folders() -> None:
    """Remove the users' data that a killed process has left."""
    for folder in glob(Path(tempfile.gettempdir()), f"{_PREFIX}*"):
        with suppress(OSError), system.locked(folder, wait=False) as status:
            if time.time_ns() - status.st_mtime_ns > _LOCKED_WITHIN_S * 1_000_000_000:
                shutil.rmtree(folder)
