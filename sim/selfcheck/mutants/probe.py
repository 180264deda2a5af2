"""Runs mutants (copies of the source with one safeguard removed) that affect only real processes: sockets, TLS, HTTP, disks. A
probe, a program that attacks nodes from outside (`sim.selfcheck.probes`), must detect the mutant and find nothing wrong with
intact nodes.

Each attack runs in a process of its own. When this process ends, even by a crash, its nodes are stopped, too.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import Executor, as_completed
from typing import Any, Final

from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import Mutant, MutantError, mutate
from sim.selfcheck.mutants.findings import Control, Finding, Terms

GRACE_S: Final = 15
"""Additional seconds for a probe to clean up after its own time limit."""


def attack(probe: str, mutants: Sequence[str]) -> dict[str, Any]:
    """Run a probe against these mutants, or against intact nodes if `mutants` is empty. Returns `{objection, error}`: what the
    probe found wrong with the nodes, and why the probe could not be run. Both are empty if all is well. Raises MutantError for an
    unknown probe."""
    # Imported here because it is slow, and other commands do not need it.
    from sim.selfcheck.probes.catalogue import find
    from sim.selfcheck.probes.probe import ProbeError

    try:
        seconds = find(probe).seconds + GRACE_S
    except ProbeError as error:
        raise MutantError(f"{', '.join(mutants) or 'the control'}: {error}") from None
    names = [word for name in mutants for word in ("--mutant", name)]
    command = [sys.executable, "-m", "sim.selfcheck.probes", probe, "--json", *names]
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=seconds, check=False)
    except subprocess.TimeoutExpired:
        return {"objection": "", "error": f"killed after {seconds:g} s"}
    try:
        said: dict[str, Any] = json.loads(done.stdout)
    except ValueError:
        return {"objection": "", "error": f"the probe failed: {done.stderr[-500:]}"}
    return said


def run_local_mutant(mutant: Mutant, terms: Terms) -> Finding:
    """Run a mutant's probe against it and return the result. If the probe cannot be run, the mutant does not count as caught.
    `terms` is not used: each probe has its own time limit. Raises MutantError."""
    mutate([mutant])  # a mutant that no longer fits the source would look like a node that does not start
    finding = Finding(mutant, seeds=1)
    said = attack(mutant.probe, [mutant.name])
    finding.words = said["objection"] or said["error"]
    if said["objection"]:
        finding.caught, finding.detections = True, 1
        finding.by[mutant.probe] += 1
    elif said["error"]:
        finding.odd["could not be attacked"] += 1
    return finding


def run_probe_controls(pool: Executor, mutants: Sequence[Mutant]) -> Iterator[Control]:
    """Run every probe of these mutants against intact nodes, and yield the results."""
    work = {pool.submit(attack, probe, []): probe for probe in dict.fromkeys(m.probe for m in mutants)}
    for done in as_completed(work):
        said = done.result()
        words = said["objection"] or said["error"]
        yield Control(work[done], 1, "attack", [words] if words else [])
