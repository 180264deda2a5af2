"""Adds twelve documents to a tantivy index, and commits each: `python tantivy_commit.py setup|run|run-repaired|check`."""

import os
import sys

import tantivy

LOST, NO_START = 10, 11


def setup() -> None:
    builder = tantivy.SchemaBuilder()
    builder.add_text_field("number", stored=True)
    tantivy.Index(builder.build(), path=".")


def run(repaired: bool) -> None:
    writer = tantivy.Index.open(".").writer(15_000_000, 1)
    for number in range(1, 13):
        writer.add_document(tantivy.Document(number=str(number)))
        writer.commit()
        if repaired:
            folder = os.open(".", os.O_RDONLY)
            os.fsync(folder)
            os.close(folder)
        print(number, flush=True)
    writer.wait_merging_threads()


def check() -> int:
    try:
        searcher = tantivy.Index.open(".").searcher()
    except ValueError as error:
        print(error)
        return NO_START
    found = {searcher.doc(address)["number"][0] for _, address in searcher.search(tantivy.Query.all_query(), 100).hits}
    if lost := sorted(set(sys.stdin.read().split()) - found):
        print("committed, but missing:", *lost)
        return LOST
    return 0


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["setup"]:
            setup()
        case ["run" | "run-repaired" as action]:
            run(repaired=action == "run-repaired")
        case ["check"]:
            sys.exit(check())
        case _:
            sys.exit(__doc__)
