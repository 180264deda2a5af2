"""Checks of plans (the settings of simulated runs) that may have been edited by hand. Each table has one check for every field of
an object. A check returns what is wrong with a value, or an empty string.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from consensus.bft.timing import Timing as BftTiming
from consensus.hashing import BLOCK_KINDS
from consensus.quorum import most_witnesses
from consensus.raft import Timing as RaftTiming
from consensus.raft.membership import MOST_VOTES
from node.replica.replica import Settings
from sim.faults.rules import LEAST_PACE, MOST_US
from sim.json_checks import SHARE, Check, flag, one_of, pair, shown, texts, whole, word
from sim.typed_table import suggest

MOST_NODES: Final = 31
MOST_CLIENTS: Final = 64
MOST_SEED: Final = (1 << 64) - 1
MOST_BYTES: Final = 1 << 40

_TIME: Final = whole(0, MOST_US)
_SPAN: Final = whole(1, MOST_US)
_COUNT: Final = whole(1, 1_000_000)
_SIZE: Final = whole(0, MOST_BYTES)
_ROOM: Final = whole(1, MOST_BYTES)
"""Checks of times in microseconds, counts, and sizes in bytes. `_SPAN` and `_ROOM` are times and sizes that must not be 0."""


def _domains(value: Any) -> str:
    if texts(value) or not value or any("" in path.split("/") for path in value):
        return f"{shown(value)} is not a list of at least one path such as site/A/1"
    return ""


def _committee(value: Any) -> str:
    if value is None:
        return ""
    good = isinstance(value, list | tuple) and len(value) == 2
    if good and not any(map(whole(0, MOST_NODES), value)) and value[1] <= value[0]:
        return ""
    return f"{shown(value)} is neither null nor [how many nodes may fail, how many of these may be Byzantine]"


def _priorities(value: Any) -> str:
    if isinstance(value, list | tuple) and not any(map(SETTINGS["priority"], value)):
        return ""
    return f"{shown(value)} is not a list of numbers from 1 to 100"


PLAN: Final[Mapping[str, Check]] = {
    "seed": whole(0, MOST_SEED),
    "protocol": word,
    "machine": word,
    "nodes": whole(1, MOST_NODES),
    "founders": whole(0, MOST_NODES),
    "witnesses": whole(0, MOST_NODES),
    "votes": whole(1, MOST_VOTES),
    "clients": whole(1, MOST_CLIENTS),
    "domains": _domains,
    "duration": _TIME,
    "quorum": _TIME,
    "patience": _SPAN,
    "operations": whole(0, 1_000_000),
    "drift": whole(0, 500_000),
    "coded": flag,
    "committee": _committee,
    "over_budget": flag,
    "oracles": texts,
    "priorities": _priorities,
    "rounds": whole(0, 1_000),
}
"""Fields of `sim.virtual.plan.Plan`, without those that are objects or lists of objects."""
WEATHER: Final[Mapping[str, Check]] = {
    "low": _TIME,
    "spread": _TIME,
    "tail": SHARE,
    "loss": SHARE,
    "ordered": flag,
    "bulk": _TIME,
}
"""Fields of `sim.virtual.network.LinkProperties`."""
LOAD: Final[Mapping[str, Check]] = {
    "pause": pair(LEAST_PACE, MOST_US),
    "beat": _TIME,
    "batch": whole(1, 10_000),
    "window": whole(1, 100_000),
    "patience": pair(LEAST_PACE, MOST_US),
    "patience_most": whole(LEAST_PACE, MOST_US),
    "queries": SHARE,
    "wander": SHARE,
    "hang_ups": SHARE,
    "sleep": SHARE,
}
"""Fields of `sim.virtual.clients.client.Load`."""
SETTINGS: Final[Mapping[str, Check]] = {
    "barrier": _SPAN,
    "fresh": _TIME,
    "digest": _SPAN,
    "digest_parts": _COUNT,
    "session_ttl": _SPAN,
    "max_command_bytes": _ROOM,
    "max_sessions": _COUNT,
    "max_result_bytes": _ROOM,
    "max_state_bytes": _ROOM,
    "limits_revision": _COUNT,
    "hash": one_of(*BLOCK_KINDS),
    "priority": whole(1, 100),
    "witness": flag,
    "operator": word,
    "queries_in_queue": _COUNT,
    "snapshot_bytes": _ROOM,
    "snapshot_commands": _COUNT,
    "snapshot_rest": _TIME,
    "snapshot_growth": _SIZE,
    "model": _TIME,
    "cold": _TIME,
    "refuse_late": flag,
    "cheaper": flag,
}
"""Fields of `node.settings.Settings`."""
RAFT: Final[Mapping[str, Check]] = {
    "heartbeat": _SPAN,
    "election": _SPAN,
    "stall": _SPAN,
    "settle": _TIME,
    "retain_bytes": _SIZE,
    "uncommitted_bytes": _ROOM,
    "commit_domains": _COUNT,
}
BFT: Final[Mapping[str, Check]] = {
    "round": _SPAN,
    "idle": _SPAN,
    "backoff_most": _SPAN,
    "resend": _SPAN,
    "linger": _TIME,
    "deferred_bytes": _SIZE,
    "stall": _SPAN,
    "mark_heights": _COUNT,
    "snapshot_bytes": _ROOM,
    "idle_heights": _COUNT,
    "block_bytes": _ROOM,
    "batch_bytes": _ROOM,
    "turns": _COUNT,
    "exile": _COUNT,
    "served_bytes": _ROOM,
    "author_bytes": _ROOM,
}
TIMINGS: Final[Mapping[str, tuple[type[Any], Mapping[str, Check]]]] = {"raft": (RaftTiming, RAFT), "bft": (BftTiming, BFT)}
"""Protocol -> (its timing class, the checks of its fields). Other protocols accept any integer."""


def objection(values: Mapping[str, Any]) -> str:
    """Check all fields of a plan except `schedule`, the list of its faults. Returns the first error with its position, or an
    empty string."""
    for name, check in PLAN.items():
        if name in values and (wrong := check(values[name])):
            return f"{name}: {wrong}"
    nodes, committee = values.get("nodes", 5), values.get("committee")
    if committee is not None and committee[0] >= nodes:
        return f"committee: {shown(committee)}: at most {nodes - 1} of {nodes} nodes may fail"
    founders = values.get("founders", 0)
    if founders > nodes or (founders and values.get("protocol", "raft") != "raft"):
        return f"founders: {founders}: at most {nodes}, and only with the protocol raft"
    witnesses = values.get("witnesses", 0)
    if witnesses > most_witnesses(nodes) or (witnesses and values.get("protocol", "raft") != "raft"):
        return f"witnesses: {witnesses}: at most {most_witnesses(nodes)} of {nodes} nodes, and only with the protocol raft"
    if values.get("votes", 1) > 1 and values.get("protocol", "raft") != "raft":
        return f"votes: {values['votes']}: only with the protocol raft"
    for name in ("priorities", "rounds"):
        if values.get(name) and values.get("protocol", "raft") != "raft":
            return f"{name}: {shown(values[name])}: only with the protocol raft"
    return (
        _table(values, "weather", WEATHER)
        or _table(values, "load", LOAD)
        or _table(values, "settings", SETTINGS, Settings)
        or _timing(values)
    )


def _timing(values: Mapping[str, Any]) -> str:
    kind, checks = TIMINGS.get(values.get("protocol", "raft"), (None, None))
    return _table(values, "timing", checks, kind)


def _table(values: Mapping[str, Any], name: str, checks: Mapping[str, Check] | None, kind: type[Any] | None = None) -> str:
    """Check the object `name` of a plan. Returns the first error with its position, or an empty string. If `checks` is None, any
    field with an integer is accepted. `kind`: the class of the object. An instance is created from the fields, because the class
    may reject combinations of values."""
    rows = values.get(name, {})
    if not isinstance(rows, dict):
        return f"{name}: {shown(rows)} is not an object"
    for key, value in rows.items():
        if checks is not None and key not in checks:
            return f"{name}: unknown {shown(key)}; {suggest(key, checks)}"
        wrong = (checks[key] if checks is not None else whole(-MOST_BYTES, MOST_BYTES))(value)
        if wrong:
            return f"{name}.{key}: {wrong}"
    if kind is not None:
        try:
            kind(**rows)
        except (TypeError, ValueError) as error:
            return f"{name}: {error}"
    return ""
