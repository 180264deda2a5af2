"""Shows a running cluster in a browser (`ridethrough cluster dashboard`) or a terminal (`ridethrough cluster top`), and plays
back finished runs.

`board.Board` turns what is known about the nodes into frames, four a second. A frame is the state of the whole cluster at one
moment, as plain data. There are two sources: `live` polls a running cluster, and `recording` reads the folder of a drill (a run
with planned power cuts and faults), finished or not. Both displays only know frames: the page in `page/`, which `server` serves,
and the tables in `terminal`.
"""
