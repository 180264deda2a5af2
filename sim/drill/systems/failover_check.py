"""Says whether a run of another program has tested a failover."""

from collections.abc import Iterator, Sequence

from sim.check.catalogue import FAILED_OVER
from sim.check.reasons import because
from sim.check.records import FailoverRecord
from sim.check.verdict import Check, NotMade, Result, Void


def check_failovers(records: Sequence[FailoverRecord]) -> Iterator[Result]:
    """Yield nothing if no cut or fault concerned the leader. The run is void if a failover that was due did not happen."""
    yield from _check_service_of_the_rest([record for record in records if "without" in record])
    records = [record for record in records if "without" not in record]
    done = [record for record in records if record["successor"] is not None]
    missed = [record for record in records if record["successor"] is None]
    for record in missed:
        # After one failover, a scenario may well go on with short faults. One that waits for a failover always needs it.
        if record["required"] and (record["awaited"] or not done):
            yield Void(because("no_failover", misses=_describe_miss(record)))
    if done:
        texts = [*map(_describe_failover, done), *(f"none in {_describe_miss(record)}" for record in missed)]
        yield Check(FAILED_OVER, True, "; ".join(texts), len(done))
    elif missed:
        yield NotMade(FAILED_OVER, because("no_failover", misses="; nor by ".join(map(_describe_miss, missed))))


def served_without(records: Sequence[FailoverRecord]) -> list[str]:
    """Return the nodes in whose absence the others have acknowledged writes."""
    return sorted({*record.get("without", ()) for record in records if record["successor"] is not None})


def _check_service_of_the_rest(records: Sequence[FailoverRecord]) -> Iterator[Check | NotMade]:
    """Nobody knows whether a node that was away had led. So this is no `FAILED_OVER`, but its absence shows that there was
    none."""
    served, unserved = [], []
    for record in records:
        away, label = ", ".join(record["without"]), record["label"]
        if record["successor"] is None:
            why = record["obstacle"] or f"no other node acknowledged a write within {record['lasted_us'] / 1e6:.1f} s"
            unserved.append(f"{label} took {away} away, and {why}")
        else:
            took_s = (record["took_us"] or 0) / 1e6
            served.append(f"without {away}, {record['successor']} acknowledged a write {took_s:.1f} s into {label}")
    if served:
        yield Check("others_served", True, "; ".join([*served, *unserved]), len(served))
    elif unserved:
        yield NotMade(FAILED_OVER, because("others_did_not_serve", misses="; ".join(unserved)))


def _describe_failover(record: FailoverRecord) -> str:
    took_s = (record["took_us"] or 0) / 1e6
    return f"{record['successor']} took over from {record['leader']} {took_s:.1f} s into {record['label']}"


def _describe_miss(record: FailoverRecord) -> str:
    if record["obstacle"]:
        return f"{record['label']}: {record['obstacle']}"
    advice = "raise" if record["awaited"] else "set"
    return (
        f"{record['label']}: no other node took over from {record['leader']} and acknowledged a write within "
        f"{record['lasted_us'] / 1e6:.1f} s (to wait longer, {advice} wait_for_failover_s in the scenario)"
    )
