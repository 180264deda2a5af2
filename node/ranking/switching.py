"""How a cluster gets to a later model or later rules: the formats of commands, and the first command of a new cluster."""

import reprlib
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

import msgpack

from node.protocol import NOT_ALL_UPGRADED
from node.ranking import commands
from node.ranking.commands import FIRST_FORGETTING_KEY, FIRST_RULES_KEY, FORMAT_KEY, FORMAT_OF_RECORDS, RULES_KEY
from node.ranking.settings import EXPIRE_KEY, FORGETTING_KEY, MODEL, RULES, STEADY_FORGETTING, ModelSettings, RankingSettings

MODEL_1_FORMAT: Final = 2
FORMAT_OF_MODEL: Final = {1: MODEL_1_FORMAT, 2: 3, 3: 4}
"""Model -> the format of commands that a node must know to run it."""
FORMAT_OF_RULES: Final = {2: 5, 3: 6}
"""The same for the later rules of model 3."""
FORMAT_OF_FORGETTING: Final = 7
"""The same for a model that has, or has had, the setting `forgetting=1`."""
FORMAT_OF_STEADY_FORGETTING: Final = 8
"""The same for `forgetting=2`."""
MODEL_KEY: Final = "model"
"""In a table of settings, this key has the number of the model."""
NEEDS_MODEL_2: Final = "this needs model 2 or later, and the cluster has model 1; `configure model=3` switches it"

_LAST_KIND_OF_MODEL_1: Final = int(commands.Kind.IMPORT)
_LAST_KIND_OF_MODEL_2: Final = int(commands.Kind.RESET)
_DELTA: Final = int(commands.Kind.DELTA)
_CONFIGURE: Final = int(commands.Kind.CONFIGURE)


class OtherModel(ValueError):
    """The changes are not possible with the model that the cluster has."""


def format_of(command: bytes, settings: RankingSettings) -> int:
    """Return the oldest format that has this well-formed command. `settings`: those of model 1."""
    # Nearly always, a short array begins with a small number. But msgpack allows longer encodings of both.
    kind = command[1] if command[0] >> 4 == 9 and command[1] < 0x80 else msgpack.unpackb(command)[0]
    if kind == _DELTA:
        _, table, rows, deltas = msgpack.unpackb(command)
        if table != "bias" and len(deltas) != len(rows) * settings.factors:
            return FORMAT_OF_MODEL[3]
    if kind <= _LAST_KIND_OF_MODEL_1:
        return MODEL_1_FORMAT
    if kind > _LAST_KIND_OF_MODEL_2:
        return FORMAT_OF_RECORDS
    if kind == _CONFIGURE:
        _, model, names, values, _ = msgpack.unpackb(command)
        if FORMAT_KEY in names:
            return FORMAT_OF_RECORDS
        for name, value in zip(names, values, strict=True):
            if name in (FORGETTING_KEY, FIRST_FORGETTING_KEY):
                return FORMAT_OF_STEADY_FORGETTING if value == STEADY_FORGETTING else FORMAT_OF_FORGETTING
        if EXPIRE_KEY in names:
            return FORMAT_OF_RULES[3]
        if names[-1] in (RULES_KEY, FIRST_RULES_KEY):
            return FORMAT_OF_RULES[values[-1]]
        if model != 2:
            return FORMAT_OF_MODEL[3]
    return FORMAT_OF_MODEL[2]


def split_model(table: Mapping[str, Any], default: int) -> tuple[int, dict[str, Any]]:
    """Return the number of the model in a table of settings, and the other settings. Raises ValueError if there is no such
    model."""
    settings = dict(table)
    model = settings.pop(MODEL_KEY, default)
    if type(model) is not int or model not in FORMAT_OF_MODEL:
        raise ValueError(f"{MODEL_KEY} must be 1, 2 or 3, not {reprlib.repr(model)}")
    return model, settings


def split_rules(table: Mapping[str, Any], model: int, default: int) -> tuple[int, dict[str, Any]]:
    """Like `split_model`, for the rules of `model`. Those of models 1 and 2 are always 1."""
    settings = dict(table)
    rules = settings.pop(RULES_KEY, default if model >= 3 else 1)
    if type(rules) is not int or not 1 <= rules <= RULES:
        raise ValueError(f"{RULES_KEY} must be 1, 2 or 3, not {reprlib.repr(rules)}")
    if rules > 1 and model < 3:
        raise OtherModel(f"{RULES_KEY}={rules} is for model 3, not for model {model}; give {MODEL_KEY}=3 as well")
    for name in (EXPIRE_KEY, FORGETTING_KEY):
        if rules < 3 and settings.get(name) in (1, 2):
            raise OtherModel(f"{name}={settings[name]} needs the rules 3 of model 3; give {MODEL_KEY}=3 {RULES_KEY}=3 as well")
    return rules, settings


def of_new_cluster(table: Mapping[str, Any]) -> dict[str, Any]:
    """Return the table of settings for the configuration files of a new cluster, which gets the newest model and rules unless
    `table` names others. Unless it names the rules, the default of `forgetting` is 2, and that of `format` is 9. Raises
    ValueError if the model or the rules do not exist."""
    model, settings = split_model(table, MODEL)
    rules, settings = split_rules(settings, model, RULES)
    # A table that names the rules may be that of an existing cluster, which must keep its first command.
    if rules == RULES and RULES_KEY not in table:
        settings.setdefault(FORGETTING_KEY, STEADY_FORGETTING)
        settings.setdefault(FORMAT_KEY, FORMAT_OF_RECORDS)
    if _is_zero(settings.get(FORGETTING_KEY)):
        del settings[FORGETTING_KEY]  # a file without the key means the same, as does one without `rules=1`
    return {MODEL_KEY: model, **({RULES_KEY: rules} if rules > 1 else {}), **settings}


def _is_zero(value: Any) -> bool:
    return type(value) is int and value == 0


def first_command(table: Mapping[str, Any]) -> bytes:
    """Return the command that gives a new cluster the model and the settings in `table`. It is empty for model 1, with which
    every machine begins. Raises ValueError if a name or a value is wrong."""
    model, settings = split_model(table, MODEL)
    # A stored configuration that names no rules has the rules 1, and must always give the same command.
    rules, settings = split_rules(settings, model, 1)
    if model > 1:
        format = settings.pop(FORMAT_KEY, None)
        if format is not None and (type(format) is not int or format != FORMAT_OF_RECORDS):
            raise ValueError(f"{FORMAT_KEY} must be {FORMAT_OF_RECORDS}, or be left out; not {reprlib.repr(format)}")
        return commands.configure(ModelSettings().changed(settings), model=model, rules=rules, format=format)
    if settings:
        raise ValueError(f"the settings of model 1 cannot be changed; leave out {MODEL_KEY}=1, or the other settings")
    return b""


def model_of(stats: Mapping[str, Any]) -> dict[str, Any]:
    """Return the statistics of a model (`queries.stats`) with the key `rules`, which a node leaves out while they are 1."""
    return {RULES_KEY: 1, **stats}


def change_command(stats: Mapping[str, Any], changes: Mapping[str, Any]) -> bytes:
    """Return the command that makes `changes` to the model with these statistics (`model_of`), or nothing if it is like that
    already. The command has no effect if somebody else changes the settings first. Raises ValueError."""
    model, settings = split_model(changes, stats[MODEL_KEY])
    if model == 1 < stats[MODEL_KEY]:
        raise OtherModel(f"the cluster has model {stats[MODEL_KEY]}, and there is no way back to model {model}")
    present_rules = stats.get(RULES_KEY, 1)
    rules, settings = split_rules(settings, max(model, stats[MODEL_KEY]), present_rules if stats[MODEL_KEY] >= 3 else RULES)
    if rules == 1 and present_rules > 1:
        raise OtherModel(f"the cluster has {RULES_KEY}={present_rules}, and there is no way back to {RULES_KEY}={rules}")
    if model == 1:
        if settings:
            raise OtherModel(f"the settings of model 1 cannot be changed; {MODEL_KEY}={MODEL} switches the cluster as well")
        return b""
    before = ModelSettings() if stats[MODEL_KEY] == 1 else ModelSettings(**stats["settings"])
    after = before.changed(settings)
    if (after.forgetting or 0) == (before.forgetting or 0):
        after = replace(after, forgetting=before.forgetting)  # None stays None, so the command needs no later format
    # A script that asks for model 2, or for the rules 2, also works with a new cluster, which has all that these have.
    if after == before and model <= stats[MODEL_KEY] and rules <= present_rules:
        return b""
    return commands.configure(after, stats["revision"], model=model, rules=rules)


def is_for_upgraded(reason: str) -> bool:
    """Return whether a node has refused a command because another member may not know its format (`node.requests.formats`)."""
    return reason.startswith(NOT_ALL_UPGRADED)
