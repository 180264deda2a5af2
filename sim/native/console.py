"""Compiles the native modules and reports the progress on standard error."""

from __future__ import annotations

import sys
import time
from pathlib import Path

from sim.native.build import build
from sim.native.modules import MODULES

QUIET_S = 30.0
"""Seconds between two progress lines if standard error is not a terminal."""


def make(advice: str = "") -> Path:
    """Compile the modules, unless this was done before for the current sources. Returns the folder with the compiled modules.
    `advice`: a hint to print for users who do not want to wait; empty: none. Raises CannotCompile, CompileError, OSError."""
    began = time.perf_counter()
    last_report = 0.0
    terminal = sys.stderr.isatty()

    def say(text: str, end: str = "\n") -> None:
        print(text, file=sys.stderr, end=end, flush=True)

    def watch(done: int, files: int) -> None:
        nonlocal last_report
        seconds = time.perf_counter() - began
        if not terminal and seconds < last_report + QUIET_S:
            return
        last_report = seconds
        words = f"{done} of {files} C files compiled" if done else "translating to C"
        say(f"\r  {seconds:4.0f} s  {words}  " if terminal else f"  {seconds:4.0f} s  {words}", "" if terminal else "\n")

    say(
        f"compiling {len(MODULES)} modules of the simulator, once for these sources: 2 to 5 minutes on two cores"
        + (f" ({advice})" if advice else "")
    )
    try:
        folder = build(watch=watch)
    finally:
        if terminal:
            say("")
    say(f"compiled in {time.perf_counter() - began:.0f} s")
    return folder
