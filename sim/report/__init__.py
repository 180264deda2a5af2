"""Reports of runs: HTML pages, pictures, traces and terminal output.

Start with `html.py` for drills (runs with planned power cuts and faults), and with `story.py` for simulated runs.
"""
