"""The model's loops as functions that Python can call. `load`, or the first use of one, loads its group (`compiler.py`)."""

import sys
from annotationlib import Format, get_annotations
from typing import TYPE_CHECKING

from node.ranking.compiling.groups import Group, group_of
lazy from node.ranking.compiling import compiler, linked
lazy from node.ranking.compiling.object_code import Loop

initialise: Loop
observe: Loop
score: Loop
best: Loop
learn: Loop
blend: Loop
add_recent: Loop
apply_history: Loop
cosines: Loop
sketch_blocks: Loop
sketch_rows: Loop
bound_blocks: Loop
shortlist: Loop
touch_row: Loop
undo: Loop
find_slots: Loop
link_slots: Loop
unlink_slot: Loop
list_seen: Loop
sweep_users: Loop
sweep_neighbours: Loop
find_keys: Loop
index_rows: Loop
note_uses: Loop
take_idlest: Loop


def load(group: Group = Group.BASIC) -> None:
    """Make the loops of a group ready. The first time on a computer, this compiles them."""
    compiler.load(group=group)
    for name, loop in list(linked.LOOPS.items()):
        globals().setdefault(name, loop)


if not TYPE_CHECKING:  # or type checkers would accept any name

    def __getattr__(name: str) -> Loop:
        if name not in get_annotations(sys.modules[__name__], format=Format.STRING):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        load(group_of(name))
        return globals()[name]
