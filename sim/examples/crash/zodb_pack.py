"""Commits twenty times to a ZODB `FileStorage`, and packs it after every tenth commit:
`python zodb_pack.py setup|run|run-repaired|check`."""

import os
import sys
from unittest import mock

import transaction
import ZODB
from ZODB.FileStorage import FileStorage

LOST, NO_START = 10, 11
FILE = "Data.fs"


def sync(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def careful_rename(source: str, target: str) -> None:
    """Stands in for `os.rename`. The old database gets its second name without losing the first, and a new file is synced."""
    if target.endswith(".old"):
        os.link(source, target)
        return
    sync(source)
    os.replace(source, target)
    sync(".")


def sync_after_votes(storage: FileStorage) -> None:
    """A transaction is written when it votes, and marked as complete when it finishes. The mark must not be first on the disk."""
    vote = storage.tpc_vote

    def vote_and_sync(current: object) -> object:
        result = vote(current)
        sync(FILE)
        return result

    storage.tpc_vote = vote_and_sync


def run(repaired: bool) -> None:
    storage = FileStorage(FILE)
    if repaired:
        sync_after_votes(storage)
    database = ZODB.DB(storage)
    root = database.open().root()
    for number in range(1, 21):
        root[str(number)] = "x" * 500
        transaction.commit()
        print(number, flush=True)
        if number % 10 == 0:
            with mock.patch("os.rename", careful_rename if repaired else os.rename):
                database.pack()
    database.close()


def check() -> int:
    try:
        found = set(ZODB.DB(FILE).open().root())
    except Exception as error:
        print(repr(error))
        return NO_START
    if lost := set(sys.stdin.read().split()) - found:
        print(f"{len(lost)} committed keys are missing, and the database has {len(found)}")
        return LOST
    return 0


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["setup"]:
            ZODB.DB(FILE).close()
        case ["run" | "run-repaired" as action]:
            run(repaired=action == "run-repaired")
        case ["check"]:
            sys.exit(check())
        case _:
            sys.exit(__doc__)
