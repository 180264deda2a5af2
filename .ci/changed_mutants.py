"""changed_mutants.py raft|bft|probes COMMIT

Prints the names of the mutants whose results may have changed since a commit: those that change a file which has changed, and
those that a changed file defines. Changes that are not committed count, too."""

import subprocess
import sys
from collections.abc import Collection

from node.io.documents import read_toml
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import CATALOGUE, load
lazy from tests.tools.probes.catalogue import MUTANT_FOLDER, load_mutants


def changed_files(commit: str) -> list[str]:
    """Returns paths from the root of the repository. Raises CalledProcessError if git does not know the commit."""
    return subprocess.check_output(["git", "diff", "--name-only", commit, "--"], cwd=ROOT, text=True).splitlines()


def mutants_of(files: Collection[str], group: str) -> list[str]:
    """`group`: a protocol, or `probes`."""
    if group == "probes":
        folder, mutants = MUTANT_FOLDER, load_mutants()
    else:
        folder, mutants = CATALOGUE, load(group)

    tables = [path for path in folder.rglob("*.toml") if path.relative_to(ROOT).as_posix() in files]
    defined = {row["name"] for table in tables for row in read_toml(table).get("mutant", [])}
    return [name for name, mutant in mutants.items() if name in defined or any(file in files for file in mutant.files)]


if __name__ == "__main__":
    sys.path.insert(0, str(ROOT))  # before the installed packages, one of which is also called `tests`
    group, commit = sys.argv[1:]
    for name in mutants_of(changed_files(commit), group):
        print(name)
