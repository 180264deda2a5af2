"""Runs pytest with a mutant. Only an installation with the tools for tests can import this module.

`python -m sim.selfcheck.mutants.unit_tests NAME [ARGUMENTS...]` runs pytest with these arguments and the mutant NAME. An empty
NAME stands for the unchanged source.
"""

import sys

import pytest

from node import system
from sim.selfcheck.mutants.import_hook import activate
from sim.selfcheck.mutants.worker import MEMORY_BYTES


def main() -> None:
    system.limit_memory(MEMORY_BYTES)
    activate(*filter(None, sys.argv[1:2]))
    # This project brings a plugin, so pytest would load its modules by itself to rewrite their asserts, without the mutant.
    sys.exit(pytest.main(["--assert=plain", *sys.argv[2:]]))


if __name__ == "__main__":
    main()
