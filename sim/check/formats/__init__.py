"""Reads histories written by other tools for the general checker (`sim.check.general`).

Start with `load` in `readers.py`.
"""

from sim.check.formats.events import MODELS, Event, FormatError, Loaded, pair
from sim.check.formats.own import convert
from sim.check.formats.readers import FORMATS, detect, load

__all__ = ["FORMATS", "MODELS", "Event", "FormatError", "Loaded", "convert", "detect", "load", "pair"]
