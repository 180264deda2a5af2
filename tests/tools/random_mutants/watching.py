"""Runs the unchanged source, and reports the values of the conditions that some random mutants would change."""

import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence

from sim.installation import ROOT
from sim.selfcheck.mutants import worker
from sim.selfcheck.mutants.import_hook import Finder
from sim.selfcheck.mutants.worker import Order, Row
from tests.tools.random_mutants.conditions import noted, watched
from tests.tools.random_mutants.mutants import random_change


def run_watched(order: Order, names: Sequence[str]) -> Iterator[Row]:
    """Like `run_order`. Each row also has `values`: `[file, span, value]` for each value that the condition of one of the random
    mutants `names` has had. The mutants are not applied, so the behaviour of the code stays the same."""
    return worker.run_order(order, ["tests.tools.random_mutants.watching", *names])


def main() -> None:
    spans = defaultdict(list)
    for change in map(random_change, sys.argv[1:]):
        spans[change.file].append(change.span)
    texts = {file: watched((ROOT / file).read_text(encoding="utf-8"), file, found) for file, found in spans.items()}
    sys.meta_path.insert(0, Finder([], texts))

    worker.main(lambda: {"values": list(noted())})


if __name__ == "__main__":
    main()
