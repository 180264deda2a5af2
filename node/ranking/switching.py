"""How a cluster gets from model 1 to model 2: which commands older nodes lack, and the first command of a new cluster."""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from typing import Any, Final

import msgpack

from node.ranking import commands
from node.ranking.settings import MODEL, ModelSettings

MODEL_1_FORMAT: Final = 2
"""The format of the commands of model 1. Those of model 2 have `commands.FORMAT`."""
MODEL_KEY: Final = "model"
"""In a table of settings, this key has the number of the model."""

_LAST_KIND_OF_MODEL_1: Final = int(commands.Kind.IMPORT)


def format_of(command: bytes) -> int:
    """Return the oldest format that has this well-formed command."""
    # Nearly always, a short array begins with a small number. But msgpack allows longer encodings of both.
    kind = command[1] if command[0] >> 4 == 9 and command[1] < 0x80 else msgpack.unpackb(command)[0]
    return MODEL_1_FORMAT if kind <= _LAST_KIND_OF_MODEL_1 else commands.FORMAT


def split_model(table: Mapping[str, Any], default: int) -> tuple[int, dict[str, Any]]:
    """Return the number of the model in a table of settings, and the other settings. Raises ValueError if there is no such
    model."""
    settings = dict(table)
    model = settings.pop(MODEL_KEY, default)
    if type(model) is not int or model not in (1, MODEL):
        raise ValueError(f"{MODEL_KEY} must be 1 or {MODEL}, not {reprlib.repr(model)}")
    return model, settings


def first_command(table: Mapping[str, Any]) -> bytes:
    """Return the command that gives a new cluster the model and the settings in `table`. It is empty for model 1, with which
    every machine begins. Raises ValueError if a name or a value is wrong."""
    model, settings = split_model(table, MODEL)
    if model == MODEL:
        return commands.configure(ModelSettings().changed(settings))
    if settings:
        raise ValueError(f"the settings of model 1 cannot be changed; leave out {MODEL_KEY}=1, or the other settings")
    return b""
