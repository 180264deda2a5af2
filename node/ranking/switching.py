"""How a cluster gets from model 1 to model 2: which commands older nodes lack, and the first command of a new cluster."""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from typing import Any, Final

import msgpack

from node.protocol import NOT_ALL_UPGRADED
from node.ranking import commands
from node.ranking.settings import MODEL, ModelSettings, RankingSettings

MODEL_1_FORMAT: Final = 2
"""The format of the commands of model 1. Those of model 2 have `commands.FORMAT`."""
MODEL_KEY: Final = "model"
"""In a table of settings, this key has the number of the model."""
NEEDS_MODEL_2: Final = "this needs model 2, and the cluster has model 1; `configure model=2` switches it"

_UNKNOWN_KIND: Final[str] = msgpack.unpackb(commands.UNKNOWN_KIND)[1]
_LAST_KIND_OF_MODEL_1: Final = int(commands.Kind.IMPORT)


class OtherModel(ValueError):
    """The changes are not possible with the model that the cluster has."""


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


def model_of(stats: Mapping[str, Any]) -> dict[str, Any]:
    """Return the statistics of a model (`queries.stats`), with the keys that a node of an earlier release leaves out."""
    first = {name: value for name, value in RankingSettings().to_table().items() if name != "static"}
    return {MODEL_KEY: 1, "revision": 0, "settings": first, "hidden": 0, **stats}


def change_command(stats: Mapping[str, Any], changes: Mapping[str, Any]) -> bytes:
    """Return the command that makes `changes` to the model with these statistics (`model_of`), or nothing if it is like that
    already. The command has no effect if somebody else changes the settings first. Raises ValueError."""
    model, settings = split_model(changes, stats[MODEL_KEY])
    if model < stats[MODEL_KEY]:
        raise OtherModel(f"the cluster has model {stats[MODEL_KEY]}, and there is no way back to model {model}")
    if model == 1:
        if settings:
            raise OtherModel(f"the settings of model 1 cannot be changed; {MODEL_KEY}={MODEL} switches the cluster as well")
        return b""
    if stats[MODEL_KEY] == 1:
        return commands.configure(ModelSettings().changed(settings), stats["revision"])
    before = ModelSettings(**stats["settings"])
    return b"" if before.changed(settings) == before else commands.configure(before.changed(settings), stats["revision"])


def is_for_upgraded(reason: str) -> bool:
    """Return whether a node has refused a command because it, or another member, may run a release without model 2."""
    return reason.startswith(NOT_ALL_UPGRADED) or _UNKNOWN_KIND in reason


def explained(reason: str) -> str:
    """Return the reason why a node has refused a command, with advice if that node is of a release without model 2."""
    if _UNKNOWN_KIND in reason:
        return f"{NOT_ALL_UPGRADED}, but the node that has got it runs an older one; upgrade all nodes"
    return reason
