"""What a recorded run leaves behind, and what follows from that alone.

`recorded_run.py` and `trace.py` are the stored formats. `view.py` rebuilds the folder as the program saw it at any moment, and
`hazards.py` finds the steps that it took while an earlier change was not synced.
"""
