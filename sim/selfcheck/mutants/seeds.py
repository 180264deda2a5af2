"""Runs seeds (one test run each) in a new process, with mutants (copies of the source with one safeguard removed, see
`sim.selfcheck.mutants.catalogue`) or with the unchanged source as control.

Each process runs its seeds one after the other, so the results do not depend on how many processes run in parallel.
"""

from __future__ import annotations

import json
import queue
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import SAFETY, Mutant, MutantError, focus_of
from sim.selfcheck.mutants.findings import Control, Finding, Row, Terms
from sim.selfcheck.mutants.worker import MOST_HANGS

PATIENCE: Final = 20.0
"""Limit on the processor time of one seed, in seconds. A seed usually takes less than one second."""
SCOPE_S: Final = 10.0
"""Maximum number of seconds for the search of one scope of `ridethrough partition exhaust`: a small cluster whose reachable
states are all visited."""


def seeds(
    protocol: str,
    names: Sequence[str],
    focus: str,
    first: int,
    count: int,
    stop: int = 0,
    purpose: str = SAFETY,
    budget: float = 1e9,
    search: str = "",
    corpus: str = "",
) -> Iterator[Row]:
    """Run `count` seeds from `first` on in a new process, and yield the result of each (a row, as in `mutants_worker`). `names`:
    the mutants to run together; without names, the unchanged source runs as control. `focus`: the name of a table in `focus.toml`
    that restricts what is drawn from a seed; an empty name restricts nothing. Ends after `budget` seconds, or when `stop` seeds
    have caught the mutants (0: no such limit). `purpose`: whether the removed safeguard is for `safety` or `liveness`, which
    decides what counts as caught. `search`: if given, do not run these seeds, but measure how long this kind of exploration
    (`random` or `guided`) needs to catch the mutant, within `budget` seconds of processor time; `corpus`: the folder in which it
    keeps good runs. Raises MutantError if a mutant cannot be applied or the process fails."""
    runs = [(focus, range(first, first + count if not search else first))]
    order = {"mutants": list(names), "stop": stop, "purpose": purpose, "search": search, "first": first, "corpus": corpus}
    yield from run_order(protocol, runs, budget, **order)


def run_order(protocol: str, runs: Iterable[tuple[str, Iterable[int]]], budget: float, **order: Any) -> Iterator[Row]:
    """Run seeds in a new process, the worker, for at most `budget` seconds, and yield their results. `runs`: (focus, seeds). The
    worker gets its instructions as a JSON object, the order. `order`: keys of this object that replace the defaults below;
    `sim.selfcheck.mutants.worker` explains them. Raises MutantError if a mutant cannot be applied or the process fails."""
    usual = {
        "mutants": [], "watched": [], "stop": 0, "purpose": SAFETY, "patience": PATIENCE, "scopes": 0, "search": "",
        "first": 0, "budget": budget, "corpus": "",
    }  # fmt: skip
    parts = [(name, focus_of(protocol, name), list(numbers)) for name, numbers in runs]
    order = {"protocol": protocol, "runs": parts, **usual, **order}
    command = [sys.executable, "-m", "sim.selfcheck.mutants.worker"]
    errors = tempfile.TemporaryFile("w+")  # noqa: SIM115 (a pipe that nobody reads could fill up and block the worker)
    worker = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True)
    assert worker.stdin is not None
    assert worker.stdout is not None
    lines: queue.SimpleQueue[str] = queue.SimpleQueue()
    reader = threading.Thread(target=_read_lines, args=(worker.stdout, lines), daemon=True)
    until = time.monotonic() + (budget if not order["search"] else 1e9)
    try:
        worker.stdin.write(json.dumps(order) + "\n")
        worker.stdin.close()
        reader.start()
        while True:
            try:
                line = lines.get(timeout=max(0.01, until - time.monotonic()))
            except queue.Empty:
                return
            if not line:
                break
            row = json.loads(line)
            if "error" in row:
                raise MutantError(row["error"])
            yield row
            if time.monotonic() > until:
                return
        if worker.wait() != 0:
            errors.seek(0)
            raise MutantError(f"{', '.join(order['mutants']) or 'the control'}: the worker failed:\n{errors.read()[-2000:]}")
    finally:
        worker.kill()
        worker.wait()
        if reader.ident is not None:
            reader.join()
        worker.stdout.close()
        errors.close()


def _read_lines(stream: Any, lines: queue.SimpleQueue[str]) -> None:
    for line in stream:
        lines.put(line)
    lines.put("")


def run_mutant(mutant: Mutant, terms: Terms) -> Finding:
    """Run a mutant until it has been caught `terms.stop` times or its seeds or time run out."""
    finding = Finding(mutant)
    most = terms.most(mutant)
    for row in seeds(mutant.protocol, [mutant.name], mutant.focus, terms.first, most, terms.stop, mutant.purpose, terms.budget):
        finding.take(row)
    enough = finding.seeds >= most or finding.hangs >= MOST_HANGS or (terms.stop and finding.detections >= terms.stop)
    finding.truncated = not enough
    return finding


def search_scopes(finding: Finding) -> None:
    """Search the scopes of `ridethrough partition exhaust` with the mutant of `finding`, and note the first violation in
    `finding`."""
    name, protocol = finding.mutant.name, finding.mutant.protocol
    for row in run_order(protocol, [], 1e9, mutants=[name], scopes=SCOPE_S):
        if row["outcome"] == "violation":
            finding.caught, finding.scope, finding.example = True, row["seed"], row["text"]
            finding.by[row["oracle"]] += 1
            return


def run_control(focus: str, first: int, count: int, protocol: str = "raft") -> Control:
    """Run the unchanged source on the seeds that mutants have run with this focus, and return the results."""
    control = Control(focus)
    for row in seeds(protocol, [], focus, first, count):
        control.seeds += 1
        control.details.update(row["details"])
        if row["outcome"] != "ok":
            control.red.append(f"seed {row['seed']}: {row['outcome']} {row['oracle']}: {row['text'][:200]}")
    return control
