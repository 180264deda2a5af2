"""One node of PostgreSQL. Each statement is a transaction, and the client never repeats one."""

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from pg8000.native import Connection, DatabaseError, InterfaceError

from sim.systems.system import TIMEOUT_S, Command, Node, Refused, System, SystemUnavailable, version_of

_FOLDERS: Final = ("usr/lib/postgresql/*/bin", "usr/pgsql-*/bin")
"""Where the packages of Debian and of the PostgreSQL project put the server, which they leave off PATH."""
# No password is asked, so other users of the machine must not be able to connect as the superuser, who can run programs.
_ACCESS: Final = "host postgres client all trust\n"
_SCHEMA: Final = (
    "CREATE ROLE client LOGIN; CREATE TABLE kv (key text PRIMARY KEY, value text NOT NULL); GRANT ALL ON kv TO client"
)


class Postgres(System):
    """https://www.postgresql.org/docs/current/wal-async-commit.html"""

    settings = "defaults: fsync=on, synchronous_commit=on"
    promise = "A transaction that is reported as committed is preserved, even if the server crashes immediately after."
    synchronous_commit = "on"
    access = _ACCESS
    """The content of pg_hba.conf."""
    schema = _SCHEMA
    """Statements that the superuser runs before the first start."""

    def check(self) -> None:
        self.version()

    def version(self) -> str:
        return self._version

    @cached_property
    def _version(self) -> str:
        return version_of(str(self._folder / "postgres"))

    @cached_property
    def _folder(self) -> Path:
        """The first folder on PATH that has the server and `initdb`, or else the one of the newest package."""
        linked = [Path(folder, "postgres").resolve().parent for folder in os.get_exec_path()]
        packaged = [*Path("/").glob(pattern) for pattern in _FOLDERS]
        packaged.sort(key=lambda folder: [int(number) for number in re.findall(r"\d+", str(folder))], reverse=True)
        for folder in linked + packaged:
            if all(os.access(folder / program, os.X_OK) for program in ("postgres", "initdb")):
                return folder
        raise SystemUnavailable("the programs postgres and initdb are not on PATH; they come with the package postgresql")

    def program(self, name: str) -> Path:
        """Return the path of a program that belongs to the server, such as `pg_basebackup`."""
        return self._folder / name

    def install(self, node: Node, cluster: Sequence[Node]) -> Sequence[Command]:
        data = node.data / "postgres"
        single_user = 'echo "$2" | "$0" --single -D "$1" -c exit_on_error=on -c dynamic_shared_memory_type=sysv postgres'
        return [
            [
                self._folder / "initdb",
                "--pgdata",
                data,
                "--username",
                "postgres",
                "--no-locale",
                "--encoding",
                "UTF8",
                "--no-sync",
            ],
            ["sh", "-c", single_user, self._folder / "postgres", data, self.schema],
        ]

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        access = node.config / "pg_hba.conf"
        access.write_text(self.access, encoding="utf-8")
        settings = {
            "synchronous_commit": self.synchronous_commit,
            "hba_file": access,
            "unix_socket_directories": "",
            "dynamic_shared_memory_type": "sysv",  # a killed server would leave files in /dev/shm
        }
        if int(re.split(r"\D", self._version)[0]) >= 14:
            settings["recovery_init_sync_method"] = "syncfs"  # one call after a crash, not one for each of a thousand files
        words = [f"--{name}={value}" for name, value in settings.items()]
        return [self._folder / "postgres", "-D", node.data / "postgres", "-h", node.host, "-p", node.port, *words]

    def connect(self, node: Node) -> Connection:
        return Connection("client", node.host, "postgres", node.port, ssl_context=False, timeout=TIMEOUT_S)

    def close(self, connection: Connection) -> None:
        with suppress(InterfaceError, OSError):  # the library says goodbye first, also to a server that is gone
            connection.close()

    def write(self, connection: Connection, key: str, value: str) -> None:
        _run(
            connection,
            "INSERT INTO kv VALUES (:key, :value) ON CONFLICT (key) DO UPDATE SET value = :value",
            key=key,
            value=value,
        )

    def read(self, connection: Connection, key: str) -> str | None:
        return self.read_many(connection, [key]).get(key)

    def read_many(self, connection: Connection, keys: Sequence[str]) -> Mapping[str, str]:
        return dict(_run(connection, "SELECT key, value FROM kv WHERE key = ANY(:keys)", keys=list(keys)))

    def compare_and_set(self, connection: Connection, key: str, expected: str, value: str) -> bool:
        statement = "UPDATE kv SET value = :value WHERE key = :key AND value = :expected RETURNING 1"
        return bool(_run(connection, statement, key=key, expected=expected, value=value))


class PostgresAsyncCommit(Postgres):
    settings = "synchronous_commit=off"
    promise = "A crash may lose the most recent transactions, up to 0.6 s of them, but does not corrupt the database."
    durable = False
    synchronous_commit = "off"


def _run(connection: Connection, statement: str, **parameters: object) -> Any:
    try:
        return connection.run(statement, **parameters)
    except DatabaseError as error:
        # ERROR aborts the transaction. FATAL and PANIC end the connection, perhaps after the commit.
        if isinstance(fields := error.args[0], dict) and fields.get("V") == "ERROR":
            raise Refused(fields.get("M")) from None
        raise
