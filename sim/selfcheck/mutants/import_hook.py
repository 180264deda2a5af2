"""An import hook that runs mutants: it loads source text with one safeguard removed (`sim.selfcheck.mutants.catalogue`) instead
of a module's file. No file is changed.

A process keeps its mutants until it ends. `activate` must be called before anything is imported that a mutant may change. A new
process without this call serves as the control. `python -m sim.selfcheck.mutants.import_hook NAME[,NAME] SCRIPT ARGUMENTS...`
runs a script as a mutant.
"""

import importlib.abc
import importlib.machinery
import importlib.util
import runpy
import sys
from collections.abc import Mapping, Sequence
from multiprocessing import parent_process
from types import CodeType, ModuleType
from typing import Any

from sim.installation import ROOT
from sim.selfcheck.mutants import reach
from sim.selfcheck.mutants.catalogue import Mutant, MutantError, mutate, pick


class _Loader(importlib.machinery.SourceFileLoader):
    """Loads a module from changed text. Byte code is neither read nor written."""

    def __init__(self, name: str, path: str, text: str) -> None:
        super().__init__(name, path)
        self._text = text

    def get_code(self, fullname: str) -> CodeType:
        original = super().get_data(self.path).decode()
        return compile(reach.marked(self.path, original, self._text), self.path, "exec", dont_inherit=True)

    def exec_module(self, module: ModuleType) -> None:
        setattr(module, reach.FLAG, reach.flag)
        super().exec_module(module)

    def get_data(self, path: str) -> bytes:
        """The cache of the model's machine code is keyed by this (`node.ranking.compiling.compiler`)."""
        return self._text.encode() if path == self.path else super().get_data(path)


class Finder(importlib.abc.MetaPathFinder):
    """Finds only the modules that the mutants change."""

    changes_sources = True
    """Tells `sim.native.use` not to load compiled modules, which would hide the change."""

    def __init__(self, mutants: Sequence[Mutant], texts: Mapping[str, str] | None = None) -> None:
        """`texts`: file -> its changed text. If this is not given, the mutants determine the texts. Raises MutantError if a
        mutant no longer fits the source."""
        self.mutants = [mutant.name for mutant in mutants]
        """The names of the mutants, needed to build a replay command."""
        self._texts = {_module(file): (str(ROOT / file), text) for file, text in (texts or mutate(mutants)).items()}

    @property
    def modules(self) -> list[str]:
        """The names of the changed modules."""
        return list(self._texts)

    @property
    def files(self) -> list[str]:
        """The paths of the changed modules."""
        return [path for path, _ in self._texts.values()]

    def install(self) -> None:
        """Let this process import the changed modules. Raises MutantError if it has imported one of them already."""
        # A spawned worker may have got the mutants from the script that it has imported.
        if any(isinstance(other, Finder) and other._texts == self._texts for other in sys.meta_path) and parent_process():
            return
        for module in self.modules:
            if module in sys.modules:
                raise MutantError(
                    f"{module} was imported before {', '.join(self.mutants)} could change it; a mutant needs a fresh process: "
                    "python -m sim.selfcheck.mutants.import_hook NAME SCRIPT ARGUMENTS..."
                )
        sys.meta_path.insert(0, self)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        found = self._texts.get(fullname)
        if found is None:
            return None
        where, text = found
        loader: Any = _Loader(fullname, where, text)
        return importlib.util.spec_from_file_location(fullname, where, loader=loader)


def _module(file: str) -> str:
    return file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def activate(*names: str) -> Finder | None:
    """Apply these mutants to the current process. Without names, nothing happens. Raises MutantError if a mutant does not exist
    or no longer fits, or if a module that it changes is already imported."""
    if not names:
        return None
    finder = Finder(pick(names))
    finder.install()
    return finder


def without_mutants(words: Sequence[str]) -> list[str]:
    """Returns the words of a command line without `--mutant NAME` and `--mutant=NAME`."""
    rest: list[str] = []
    skip = False
    for word in words:
        if skip or word == "--mutant":
            skip = not skip
        elif not word.startswith("--mutant="):
            rest.append(word)
    return rest


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit("usage: python -m sim.selfcheck.mutants.import_hook NAME[,NAME...] SCRIPT [ARGUMENTS...]")
    names, script = sys.argv[1].split(","), sys.argv[2]
    try:
        activate(*names)
    except MutantError as error:
        sys.exit(f"error: {error}")
    sys.argv = sys.argv[2:]
    runpy.run_path(script, run_name="__main__")


if __name__ == "__main__":
    # Spawned workers get the `Finder` by pickle, which needs the module under its own name.
    importlib.import_module("sim.selfcheck.mutants.import_hook").main()
