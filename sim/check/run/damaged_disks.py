"""Checks the journals that a drill has damaged. The other checks leave them out, because they take corruption for an error."""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from sim.check.audit.audit import ArchivedLog
from sim.check.audit.folders import Source
from sim.check.history import Operation
from sim.check.run.all_checks import check_replicas_complete
from sim.check.verdict import Check


def check_damage_repaired(
    operations: Sequence[Operation],
    intact: Mapping[str, Path],
    damaged: Mapping[str, Path],
    members: Collection[str],
    source: Source | None = None,
) -> Check:
    """Check that each damaged member has every acknowledged write on its disk again, and the same log as the others.

    `intact`, `damaged`: node -> its data folder. Counts the damaged members in whose archived segments the damage is found.
    `source`: see `audit_folders`. Raises OSError."""
    report = ArchivedLog({**intact, **damaged}, source, members=len(members)).report
    logs = {name: report.nodes[name] for name in damaged if name in members}
    problems = [f"{name}: {error}" for name, found in logs.items() for error in found.errors]
    problems += [
        f"fork at entry {fork.index} between {' and '.join(fork.nodes)}"
        for fork in report.forks
        if any(node in damaged for node in fork.nodes)
    ]
    complete = check_replicas_complete(operations, logs)
    if not complete.passed:
        problems.append(complete.detail)
    corrupt = [name for name, found in logs.items() if any(damage.kind == "corrupt" for damage in found.damage)]
    detail = f"the journals of {len(corrupt)} members were corrupt, and have every acknowledged write again"
    return Check("damage_repaired", not problems, "; ".join(problems) or detail, len(corrupt), needs_count=bool(logs))
