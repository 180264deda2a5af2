"""Reads histories written by other tools for the general checker (`sim.check.general`).

Start with `load` in `readers.py`. `files.py` unpacks a file, `edn.py` and `log.py` parse text, and `events.py` joins events to
operations.
"""

from sim.check.formats.events import MODELS, FormatError, LoadedHistory
from sim.check.formats.own import convert
from sim.check.formats.readers import FORMATS, ORDERS, load

__all__ = ["FORMATS", "MODELS", "ORDERS", "FormatError", "LoadedHistory", "convert", "load"]
