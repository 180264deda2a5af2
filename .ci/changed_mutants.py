"""changed_mutants.py PROTOCOL COMMIT

Prints the names of the mutants whose results may have changed since a commit: those that change a file which has changed, and
those that a changed file defines. Changes that are not committed count, too."""

import subprocess
import sys
from collections.abc import Collection

from node.io.documents import read_toml
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import CATALOGUE, load


def changed_files(commit: str) -> list[str]:
    """Returns paths from the root of the repository. Raises CalledProcessError if git does not know the commit."""
    return subprocess.check_output(["git", "diff", "--name-only", commit, "--"], cwd=ROOT, text=True).splitlines()


def mutants_of(files: Collection[str], protocol: str) -> list[str]:
    tables = [path for path in CATALOGUE.rglob("*.toml") if path.relative_to(ROOT).as_posix() in files]
    defined = {row["name"] for table in tables for row in read_toml(table).get("mutant", [])}
    return [name for name, mutant in load(protocol).items() if name in defined or any(file in files for file in mutant.files)]


if __name__ == "__main__":
    protocol, commit = sys.argv[1:]
    for name in mutants_of(changed_files(commit), protocol):
        print(name)
