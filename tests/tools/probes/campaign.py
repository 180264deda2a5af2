"""Tests the probes: each must notice its mutants, and must find nothing wrong with intact nodes (the *control*)."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import mutate
from tests.tools.probes.catalogue import find, find_mutant, probe_of

GRACE_S: Final = 15
"""Additional seconds for a probe to clean up after its own time limit."""


@dataclass(slots=True, frozen=True)
class Attack:
    """The result of one run of a probe."""

    probe: str
    mutant: str
    """Empty for the control."""
    objection: str = ""
    """What the probe found wrong with the nodes."""
    error: str = ""
    """Why the probe could not be run."""

    @property
    def failed(self) -> bool:
        """Whether the probe has missed its mutant, or the control has not passed."""
        if self.mutant:
            return not (self.objection or self.error)
        return bool(self.objection or self.error)

    def __str__(self) -> str:
        message = self.objection or self.error
        if not self.mutant:
            return f"control, {self.probe}: {f'FAILED: {message}' if self.failed else 'passed'}"
        if self.failed:
            return f"{self.mutant:34} NOT CAUGHT {self.probe}"
        return f"{self.mutant:34} {'caught' if self.objection else 'not tested':10} {self.probe}: {message}"


def campaign(mutants: Sequence[str]) -> Iterator[Attack]:
    """Yields the result for each of these mutants, and then the control of each of their probes. Probes measure times, so they
    run one at a time. Raises ProbeError and MutantError."""
    for name in mutants:
        mutate([find_mutant(name)])  # a mutant that no longer fits the source would look like a node that does not start
    probes = {name: probe_of(name).name for name in mutants}

    for name, probe in probes.items():
        yield attack(probe, name)
    for probe in dict.fromkeys(probes.values()):
        yield attack(probe)


def attack(probe: str, mutant: str = "") -> Attack:
    """Run a probe against a mutant, or against intact nodes. Raises ProbeError for an unknown probe.

    The attack runs in a process of its own. When that ends, even by a crash, its nodes are stopped, too."""
    seconds = find(probe).seconds + GRACE_S
    command = [sys.executable, "-m", "tests.tools", "probe", probe, "--json", *(["--mutant", mutant] if mutant else [])]
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=seconds, check=False)
    except subprocess.TimeoutExpired:
        return Attack(probe, mutant, error=f"killed after {seconds:g} s")

    try:
        said = json.loads(done.stdout)
    except ValueError:
        return Attack(probe, mutant, error=f"the probe failed: {done.stderr[-500:]}")
    return Attack(probe, mutant, objection=said.get("objection", ""), error=said.get("error", ""))
