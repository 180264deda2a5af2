"""SQLite, the one that comes with Python, behind `sqlite_server.py`."""

import json
import os
import socket
import sqlite3
import sys
from collections.abc import Mapping, Sequence
from io import BufferedRWPair
from pathlib import Path
from typing import Any

from sim.systems.system import TIMEOUT_S, Command, Node, System


class Sqlite(System):
    """https://sqlite.org/pragma.html#pragma_synchronous"""

    settings = "journal_mode=WAL, synchronous=FULL"
    promise = "A committed transaction survives a power loss."
    synchronous = "FULL"

    def version(self) -> str:
        return sqlite3.sqlite_version

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        server = Path(__file__).with_name("sqlite_server.py")
        python = os.path.realpath(sys.executable)
        return [python, "-I", "-S", server, node.host, node.port, node.data / "kv.db", self.synchronous]

    def connect(self, node: Node) -> BufferedRWPair:
        with socket.create_connection((node.host, node.port), TIMEOUT_S) as connection:
            return connection.makefile("rwb")  # keeps the socket open

    def write(self, connection: BufferedRWPair, key: str, value: str) -> None:
        _execute(connection, "INSERT OR REPLACE INTO kv VALUES (?, ?)", key, value)

    def read(self, connection: BufferedRWPair, key: str) -> str | None:
        return self.read_many(connection, [key]).get(key)

    def read_many(self, connection: BufferedRWPair, keys: Sequence[str]) -> Mapping[str, str]:
        statement = "SELECT key, value FROM kv WHERE key IN (SELECT value FROM json_each(?))"
        return dict(_execute(connection, statement, json.dumps(list(keys)))["rows"])

    def compare_and_set(self, connection: BufferedRWPair, key: str, expected: str, value: str) -> bool:
        return bool(_execute(connection, "UPDATE kv SET value = ? WHERE key = ? AND value = ?", value, key, expected)["changed"])


class SqliteNoSync(Sqlite):
    settings = "journal_mode=WAL, synchronous=OFF"
    promise = "Data survives a crash of the application. A power loss may lose transactions and corrupt the database."
    durable = False
    synchronous = "OFF"


def _execute(connection: BufferedRWPair, statement: str, *parameters: str) -> Any:
    connection.write(json.dumps([statement, parameters]).encode() + b"\n")
    connection.flush()
    if not (line := connection.readline()):
        raise ConnectionError("the server closed the connection")
    answer = json.loads(line)
    if "error" in answer:
        # Not `Refused`: a commit whose sync has failed may be found in the log at the next start.
        raise sqlite3.DatabaseError(answer["error"])
    return answer
