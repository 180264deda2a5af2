"""Adds two batches of vectors to a Chroma collection: `python chroma_add.py setup|run|run-repaired|check`."""

import sys

import chromadb

LOST, NO_START, WRONG = 10, 11, 12
NAME = "numbers"
BATCH = 1000
"""The default of `sync_threshold`, so Chroma creates its saved index with the first batch and overwrites it with the second."""


def open_client() -> chromadb.ClientAPI:
    return chromadb.PersistentClient(".", settings=chromadb.Settings(anonymized_telemetry=False))


def vectors_of(batch: int) -> dict[str, list[float]]:
    return {f"{batch}-{number}": [float(batch), float(number)] for number in range(BATCH)}


def run(repaired: bool) -> None:
    collection = open_client().get_collection(NAME, embedding_function=None)
    if repaired:
        # No sync makes it safe to overwrite the index. If Chroma never saves it, it keeps its log and builds the index from that.
        collection.modify(configuration={"hnsw": {"sync_threshold": 10**9}})
    for batch in (1, 2):
        vectors = vectors_of(batch)
        collection.add(ids=list(vectors), embeddings=list(vectors.values()))
        print(batch, flush=True)


def check() -> int:
    try:
        records = open_client().get_collection(NAME, embedding_function=None).get(include=["embeddings"])
    except Exception as error:
        print(repr(error))
        return NO_START
    found = dict(zip(records["ids"], records["embeddings"], strict=True))
    for batch in sys.stdin.read().split():
        for name, vector in vectors_of(int(batch)).items():
            if name not in found:
                print(f"vector {name} was added, but is missing")
                return LOST
            if found[name].tolist() != vector:
                print(f"vector {name} is {found[name]}, and not {vector}")
                return WRONG
    return 0


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["setup"]:
            open_client().create_collection(NAME, embedding_function=None)
        case ["run" | "run-repaired" as action]:
            run(repaired=action == "run-repaired")
        case ["check"]:
            sys.exit(check())
        case _:
            sys.exit(__doc__)
