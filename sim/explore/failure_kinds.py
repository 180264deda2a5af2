"""Sorts the failures of a campaign by kind, safety first. Wherever only some of them are shown or kept, every kind has its share,
so that many stalls cannot hide one violation."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from sim.virtual.records.result import CRASH, LIVENESS, VIOLATION, RunResult

GRAVEST_FIRST: Final = (VIOLATION, CRASH, LIVENESS)
"""The outcomes of failed runs, the worst first."""

Signature = tuple[str, str]
"""A kind of failure: (outcome, oracle)."""


def signature(result: RunResult) -> Signature:
    """Returns what two equal failures have in common: outcome and oracle; for a crash also the exception and its source file."""
    if result.exception:
        return result.outcome, f"{result.oracle}: {result.exception}"
    return result.outcome, result.oracle


def by_kind[T](failures: Iterable[T], kind_of: Callable[[T], Signature]) -> dict[Signature, list[T]]:
    """Returns kind -> its failures. Graver kinds come first; otherwise the order stays."""
    kinds: dict[Signature, list[T]] = {}
    for failure in failures:
        kinds.setdefault(kind_of(failure), []).append(failure)
    return dict(sorted(kinds.items(), key=lambda item: GRAVEST_FIRST.index(item[0][0])))


def examples[T](kinds: Mapping[Signature, list[T]], limit: int) -> list[T]:
    """Returns the first failures of each kind, kind by kind. The kinds take turns until there are `limit` in all, but each gets
    one even if that makes more."""
    turns = [(place, kind) for kind, failures in kinds.items() for place in range(min(len(failures), limit))]
    turns.sort(key=lambda turn: turn[0])
    chosen = set(turns[: max(limit, len(kinds))])
    return [failure for kind, group in kinds.items() for place, failure in enumerate(group[:limit]) if (place, kind) in chosen]
