"""All probes and their mutants, by name."""

from pathlib import Path
from typing import Final

from node.io.schema import suggest
from sim.selfcheck.mutants.catalogue import Mutant, read_own
from tests.tools.probes import clients, connections, load, trust
from tests.tools.probes.probe import Probe, ProbeError

PROBES: Final[dict[str, Probe]] = {probe.name: probe for module in (connections, trust, load, clients) for probe in module.PROBES}
MUTANT_FOLDER: Final = Path(__file__).resolve().parent / "mutants"
"""Its files have the format of a user's own mutants."""


def find(name: str) -> Probe:
    """Returns the probe with this name. Raises ProbeError if there is none."""
    if name in PROBES:
        return PROBES[name]
    raise ProbeError(f"no probe {name!r}; {suggest(name, PROBES)}")


def load_mutants() -> dict[str, Mutant]:
    """Returns name -> mutant. `Mutant.name` also has the file, as the import hook needs it. Raises MutantError."""
    found = [mutant for path in sorted(MUTANT_FOLDER.glob("*.toml")) for mutant in read_own(str(path))]
    return {mutant.name.rpartition(":")[2]: mutant for mutant in found}


def find_mutant(name: str) -> Mutant:
    """Returns the mutant with this name. Raises ProbeError if there is none, and MutantError."""
    mutants = load_mutants()
    if name in mutants:
        return mutants[name]
    raise ProbeError(f"no mutant {name!r}; {suggest(name, mutants)}")


def probe_of(mutant: str) -> Probe:
    """Returns the probe that must notice a mutant. Raises ProbeError if there is none."""
    for probe in PROBES.values():
        if mutant in probe.mutants:
            return probe
    raise ProbeError(f"no probe has the mutant {mutant!r}; add its name to `mutants` of the probe that must notice it")
