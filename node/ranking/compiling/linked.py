"""Importing this module compiles or loads the model's basic loops, and loads the others if they are compiled already. Python's
import lock makes sure that only one thread does so."""

from typing import Final

from node.ranking.compiling import compiler
from node.ranking.compiling.groups import Group

LOOPS: Final = compiler.load()
"""Grows when another group is loaded."""
for _group in Group:
    if compiler.is_at_hand(_group):
        compiler.load(group=_group)
