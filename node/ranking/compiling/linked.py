"""Importing this module compiles or loads the model's loops. Python's import lock makes sure that only one thread does so."""

from typing import Final

from node.ranking.compiling import compiler

LOOPS: Final = compiler.load()
