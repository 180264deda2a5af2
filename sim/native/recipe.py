"""Compiles modules to C extensions with mypyc: `python -m sim.native.recipe FOLDER MODULE...`. Writes the extensions to FOLDER.
Must be started in a folder with a copy of the sources."""

import os
import platform
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from mypyc.build import mypycify
from setuptools import Distribution
from setuptools.command.build_ext import build_ext

from sim.native.modules import level, source

SETTINGS = "[mypy]\nstrict = True\nfollow_untyped_imports = False\nignore_missing_imports = True\n"
CORES = os.process_cpu_count() or 1
OPTIONS = ["-fvisibility=hidden", "-fno-plt"]
"""Options of the C compiler. Without them, each call in a shared library first jumps to a table of addresses."""
PORTABLE = ["-march=x86-64"] if platform.machine() == "x86_64" else []
"""A wheel must also run on older processors, whatever the C compiler of the machine that builds it assumes."""
RARE = (
    "CPy_AddTraceback", "CPy_AttributeError", "CPy_TypeError", "CPy_TypeErrorTraceback", "CPyError_OutOfMemory",
    "CPyTagged_DecRef", "CPyTagged_IncRef",
)  # fmt: skip
"""Functions of mypyc that handle errors, or integers of more than 63 bits. The C compiler is told that code which calls
them rarely runs, and puts it in a separate section. So the other code takes less room in the processor's caches."""


class FileByFile(build_ext):  # type: ignore[misc]
    """Compiles the C files of an extension in parallel. setuptools does that only with whole extensions, and nearly all the code
    is in one of them."""

    def build_extensions(self) -> None:
        self._compile = self.compiler.compile
        self.compiler.compile = self._compile_each
        with ThreadPoolExecutor(CORES) as self._pool:
            super().build_extensions()

    def _compile_each(self, sources: list[str], **options: Any) -> list[str]:
        """Compile C files, and return their object files."""
        modules = [source for source in sources if "___" in source]  # mypyc writes the module `a.b` as `a___b`
        shared = self._precompile_headers(options) if modules else []

        def compile_one(source: str) -> str:
            return str(self._compile([source], **options, extra_preargs=shared if source in modules else [])[0])

        return list(self._pool.map(compile_one, sources))

    def _precompile_headers(self, options: dict[str, Any]) -> list[str]:
        """Parse the headers that all modules include, which takes longer than compiling most of the modules. Returns the compiler
        options with which the result is used."""
        text = "".join(f'#include "{path.name}"\n' for path in sorted(Path("c").glob("__native_*.h"), key=lambda p: len(p.name)))
        text += "".join(f"__typeof__({name}) {name} __attribute__((cold));\n" for name in RARE)
        for name in ("c/headers.h", "c/headers.c"):
            Path(name).write_text(text, encoding="utf-8")
        (made,) = self._compile(["c/headers.c"], **options, extra_preargs=["-x", "c-header"])
        Path(made).rename("c/headers.h.gch")
        return ["-include", "c/headers.h"]


def main() -> None:
    """Compile the modules. Each extension gets the same path in FOLDER as its module has in the sources."""
    made, *modules = sys.argv[1:]
    settings = Path("native.ini")
    settings.write_text(SETTINGS, encoding="utf-8")
    extensions = mypycify(
        ["--config-file", str(settings), "--cache-dir", "checked", *map(source, modules)],
        opt_level=level(),
        debug_level="0",
        multi_file=True,
        target_dir="c",
    )
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, *OPTIONS, *PORTABLE]
    distribution = Distribution({"name": "native", "ext_modules": extensions})
    distribution.cmdclass["build_ext"] = FileByFile
    command = distribution.get_command_obj("build_ext")
    command.build_lib = made
    command.build_temp = "objects"
    command.parallel = CORES
    command.ensure_finalized()
    command.run()


if __name__ == "__main__":
    main()
