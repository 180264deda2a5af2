"""Small stores for `--run` and `--check`: `python stores_under_test.py STORE run|check`.

The checks of the unsafe stores ask only for integrity, so that a mere loss of the last writes passes."""

import os
import sys
import time

WRITES = 100
LOST, CORRUPT = 10, 12


def key_of(number: int) -> int:
    """Scatters the writes over the pages of a tree."""
    return number * 7919 % 10007


def value_of(key: int) -> bytes:
    return b"%05d" % key * 300


def write_all(write) -> None:
    os.system("sync -f .")  # as in a store that was set up long ago
    for number in range(WRITES):
        write(key_of(number))
        print(key_of(number), flush=True)
        time.sleep(0.003)


def judge(rows: dict[int, bytes], durable: bool) -> int:
    if any(value != value_of(key) for key, value in rows.items()):
        return CORRUPT
    if rows.keys() != {key_of(number) for number in range(len(rows))}:
        return CORRUPT
    if durable and not {int(line) for line in sys.stdin} <= rows.keys():
        return LOST
    return 0


def sqlite(action: str, safe: bool) -> int:
    import sqlite3

    database = sqlite3.connect("db", isolation_level=None)
    if action == "run":
        database.execute(f"PRAGMA journal_mode={'WAL' if safe else 'DELETE'}")
        database.execute(f"PRAGMA synchronous={'FULL' if safe else 'OFF'}")
        database.execute("PRAGMA wal_autocheckpoint=40")
        database.execute("CREATE TABLE kv (key INTEGER PRIMARY KEY, value)")
        write_all(lambda key: database.execute("INSERT INTO kv VALUES (?, ?)", (key, value_of(key))))
        return 0
    try:
        if database.execute("PRAGMA integrity_check").fetchall() != [("ok",)]:
            return CORRUPT
        return judge(dict(database.execute("SELECT * FROM kv")), durable=safe)
    except sqlite3.DatabaseError as error:
        print(error)
        return CORRUPT


def lightning(action: str, safe: bool) -> int:
    import lmdb

    def write(key: int) -> None:
        with environment.begin(write=True) as transaction:
            transaction.put(b"%05d" % key, value_of(key))

    try:
        environment = lmdb.open("db", sync=safe, create=action == "run")
        if action == "run":
            write_all(write)
            return 0
        with environment.begin() as transaction:
            return judge({int(key): value for key, value in transaction.cursor()}, durable=safe)
    except lmdb.Error as error:
        print(error)
        return CORRUPT


def write_ahead(action: str, safe: bool) -> int:
    """The log must never be behind the data. The unsafe store syncs its log only after it has written the data."""
    log, data = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("log", "data"))
    if action == "check":
        in_log, in_data = (int.from_bytes(os.pread(file, 8, 0)) for file in (log, data))
        return 0 if in_data <= in_log < WRITES else CORRUPT
    for file in (log, data):
        os.write(file, bytes(8))
    os.system("sync -f .")
    for number in range(WRITES):
        os.pwrite(log, number.to_bytes(8), 0)
        if safe:
            os.fdatasync(log)
        os.pwrite(data, number.to_bytes(8), 0)
        os.fdatasync(log)
        print(number, flush=True)
    return 0


STORES = {
    "sqlite-wal-full": (sqlite, True),
    "sqlite-off": (sqlite, False),
    "lmdb": (lightning, True),
    "lmdb-nosync": (lightning, False),
    "log-first": (write_ahead, True),
    "log-late": (write_ahead, False),
}

if __name__ == "__main__":
    store, safe = STORES[sys.argv[1]]
    sys.exit(store(sys.argv[2], safe))
