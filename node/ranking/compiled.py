"""The model's loops as functions that Python can call. Importing this module loads them (`node.ranking.compiler`)."""

from __future__ import annotations

from typing import Final

from node.ranking import compiler

_loops: Final = compiler.load()
initialise: Final = _loops["initialise"]
observe: Final = _loops["observe"]
score: Final = _loops["score"]
best: Final = _loops["best"]
learn: Final = _loops["learn"]
blend: Final = _loops["blend"]
add_recent: Final = _loops["add_recent"]
apply_history: Final = _loops["apply_history"]
cosines: Final = _loops["cosines"]
sketch_blocks: Final = _loops["sketch_blocks"]
bound_blocks: Final = _loops["bound_blocks"]
shortlist: Final = _loops["shortlist"]
touch_row: Final = _loops["touch_row"]
undo: Final = _loops["undo"]
find_slots: Final = _loops["find_slots"]
link_slots: Final = _loops["link_slots"]
unlink_slot: Final = _loops["unlink_slot"]
list_seen: Final = _loops["list_seen"]
