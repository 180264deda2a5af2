"""The model's loops as functions that Python can call. `load`, or the first use of one, loads all (`compiler.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from node.ranking.compiling.object_code import Loop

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


def load() -> None:
    """Make the loops ready. The first time on a computer, this compiles them."""
    if "__getattr__" in globals():
        from node.ranking.compiling.linked import LOOPS

        globals().update(LOOPS)
        globals().pop("__getattr__", None)  # Python looks up names faster in a module without it


if not TYPE_CHECKING:  # or type checkers would accept any name

    def __getattr__(name: str) -> Loop:
        if name not in __annotations__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        load()
        return globals()[name]
