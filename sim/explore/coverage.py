"""What a campaign should reach: the faults that it may draw, and the marks (`consensus.marks`) that its protocol can reach.

Faults are identified by the label under which their effects are counted: the kind, with its variant if it has one. Marks are
found by parsing the source code, so the list also contains those that were never reached.

A fault may have no effect in some seeds: for example, the node that it should stop is already down, or the file that it should
damage does not exist yet. For each kind, this module knows the minimum share of seeds in which it has an effect. From this
follows the probability that it had none in the whole campaign by chance. If that is too low, the campaign is void.
"""

import ast
import contextlib
import inspect
import sys
from collections.abc import Mapping
from functools import cache
from math import prod
from pathlib import Path
from typing import Final

import consensus
import node
from node.io.config import plugins
from sim.explore.machines import MIXED, family
from sim.explore.swarm import Options, drawable, usual_nodes
from sim.faults.fault import Fault, label
from sim.virtual import subjects
from sim.virtual.faults import catalogue

# ----------------------------------------------------------------------------------------------------------------------- faults


def without_direction(name: str) -> str:
    """Returns a label without the direction of a partition: `partition bridge:out` counts as `partition bridge`."""
    return name.partition(":")[0]


def counted_as(fault: Fault) -> str:
    """Returns the label under which a scheduled fault is counted."""
    return without_direction(label(fault))


def menu(options: Options) -> list[str]:
    """Returns every label that can be drawn with these options: a kind, or a kind with one of its variants."""
    strategies = options.strategies or subjects.protocol(options.protocol).strategy_names
    return [*_labels(name, strategies if name == "byzantine" else ()) for name in drawable(options)]


def _labels(kind: str, variants: tuple[str, ...] = ()) -> list[str]:
    return [f"{kind} {variant}" for variant in variants or catalogue.KINDS[kind].variants] or [kind]


OFTEN: Final = 0.5
"""The minimum share of seeds in which a fault has an effect. For most kinds the real share is close to 1."""
SELDOM: Final[dict[str, float]] = {
    "full disk": 0.2,
    "misdirected write": 0.08,
    "read error": 0.15,
    "rot chunk": 0.2,
    "rot chunk length": 0.05,
    "rot manifest": 0.1,
    "rot older segment": 0.03,
    "rot older snapshot": 0.05,
    "rot segment header": 0.25,
    "rot snapshot head": 0.1,
    "sync error": 0.25,
    **{f"byzantine {strategy}": 0.2 for strategy in catalogue.KINDS["byzantine"].variants},
}
"""The same for faults that have an effect less often. Values are at most half of the measured share (`fault_seeds` of `explore
--json`; 2026-12-17, 426 seeds of Raft and 135 of the BFT log)."""
CHANCE: Final = 0.001
"""A campaign is void if a fault never had an effect, and the probability of that was lower than this."""


def shares_hold(options: Options) -> bool:
    """Whether `OFTEN` and `SELDOM` apply to a campaign. They were measured with the built-in protocols, the key-value
    store (which most seeds of a mixed campaign run) and the default number of nodes. No faults beyond what the protocol
    tolerates were allowed, and there were no themes of the user's own."""
    usual = options.protocol in ("raft", "bft") and options.nodes == usual_nodes(options.protocol)
    return options.machine in ("kv", MIXED) and usual and not (options.over_budget or options.themes)


def ineffective(had: Mapping[str, int], effective: Mapping[str, int]) -> list[str]:
    """Returns an error text for every kind of fault that should have had an effect by now but had none. If only some variants of
    a kind had none, returns a text for each of these. `had`: label of a fault -> number of seeds with this fault. `effective`:
    label -> number of seeds in which it had an effect."""
    found = []
    for name in sorted(catalogue.SHIPPED):
        labels = _labels(name)
        if not any(effective.get(label, 0) for label in labels) and _chance(labels, had) < CHANCE:
            found.append(_describe_coverage(name, labels, had))
            continue
        found += [
            _describe_coverage(label, [label], had)
            for label in labels
            if not effective.get(label, 0) and _chance([label], had) < CHANCE
        ]
    return found


def _chance(labels: list[str], had: Mapping[str, int]) -> float:
    """Returns the probability that none of these faults has an effect in any of its seeds."""
    return prod((1 - SELDOM.get(one, OFTEN)) ** had.get(one, 0) for one in labels)


def _describe_coverage(name: str, labels: list[str], had: Mapping[str, int]) -> str:
    seeds = sum(had.get(label, 0) for label in labels)
    expected = sum(had.get(label, 0) * SELDOM.get(label, OFTEN) for label in labels)
    return (
        f"fault {name!r} never had an effect, though {seeds:,} seeds had it; it usually has one in at least "
        f"{expected / seeds:.0%} of them"
    )


# ------------------------------------------------------------------------------------------------------------------------ marks

PACKAGES: Final = (consensus, node)
"""The packages that may contain marks: the code that runs on nodes, not the test tools."""


class MarkError(ValueError):
    """The name of a mark is not a literal string, or is used twice. The text says where."""


def places() -> dict[str, str]:
    """Returns name -> place of every mark, ordered by place. A place is a text such as `consensus/raft/leader.py:93`. Raises
    MarkError."""
    found: dict[str, str] = {}
    for package in PACKAGES:
        root = Path(package.__path__[0])
        for path in sorted(root.rglob("*.py")):
            name = path.relative_to(root.parent).as_posix()
            for mark, place in in_source(path.read_text(encoding="utf-8"), name):
                if mark in found:
                    raise MarkError(f"{place}: {mark!r} is already used at {found[mark]}; each branch needs its own mark")
                found[mark] = place
    return found


def in_source(source: str, name: str) -> list[tuple[str, str]]:
    """Returns (mark, `name:line`) for the marks in a module's source, ordered by line. Raises MarkError."""
    # Every campaign reads all modules of a node, and most have no mark. Parsing those would take seconds.
    if "sometimes" not in source:
        return []
    calls = [
        call
        for call in ast.walk(ast.parse(source, name))
        if isinstance(call, ast.Call)
        and (
            (isinstance(call.func, ast.Name) and call.func.id == "sometimes")
            or (isinstance(call.func, ast.Attribute) and call.func.attr == "sometimes")
        )
    ]
    found: list[tuple[str, str]] = []
    for call in sorted(calls, key=lambda call: (call.lineno, call.col_offset)):
        place = f"{name}:{call.lineno}"
        argument = call.args[0] if len(call.args) == 1 and not call.keywords else None
        if not isinstance(argument, ast.Constant) or type(argument.value) is not str:
            raise MarkError(f"{place}: the name of a mark must be a literal string")
        found.append((argument.value, place))
    return found


OWN_PLACES: Final[dict[str, tuple[str, ...]]] = {
    "raft": ("consensus/raft/",),
    "bft": ("consensus/bft/", "node/state/signed_requests.py:", "node/requests/signed.py:"),
}
"""Protocol -> files whose marks only this protocol can reach."""
OWN_MARKS: Final[dict[str, tuple[str, ...]]] = {
    "raft": (
        # In Raft only, a leader's clock makes sessions expire, unsigned requests belong to a connection, and a snapshot comes
        # from a single source.
        "a leader proposes to forget an idle session",
        "an idle session expires",
        "a session expires that is gone already",
        "a session was used again before the log could expire it",
        "a request is refused and told who leads",
        "a request is refused: its numbers make no sense",
        "a command is refused: it is malformed or too long",
        "a session is opened and its asker is gone",
        "a snapshot is gone while it is fetched",
        "a digest is ignored: its mark was compared long ago",  # see node.replica.digests.ByzantineDigestWatch
    ),
    "bft": (
        "a checkpoint's snapshot is replaced by the next one before it is written",
        "a checkpoint's snapshot is written after another snapshot",
        "a member reports a second digest for one mark",
        "a request is refused: it must be signed and is not, or the other way round",
        "a session is opened again that is open, or under an old nonce",
        "a query is held for the entry that it is to be answered from",
        "a query was held for an entry that does not come",
        "a peer denies a snapshot that a quorum has",
        "a snapshot that its signers have deleted is given up at once",
        "a new file of the journal begins when a quorum has signed the snapshot",
    ),
}
"""Protocol -> marks that only this protocol can reach, in files that all protocols use."""
RANKING_PLACE: Final = "node/ranking/"
"""The folder whose marks only the ranking machine can reach."""


@cache
def all_places() -> dict[str, str]:
    """Returns mark -> place in the code, for all marks. The result is cached, so callers must not change it."""
    return places()


@cache
def mark_places(protocol: str = "raft", machine: str = MIXED) -> dict[str, str]:
    """Returns mark -> place in the code, for all marks that this protocol and machine can reach. For a plugin protocol, these
    are the marks that Raft can reach outside `consensus/raft/`. The result is cached, so callers must not change it."""
    elsewhere = tuple(place for name in OWN_PLACES if name != protocol for place in OWN_PLACES[name])
    if family(machine) not in (MIXED, "ranking"):
        elsewhere += (RANKING_PLACE,)
    similar = protocol if protocol in OWN_MARKS else "raft"
    excluded = {*OWN_MARKS[name] for name in OWN_MARKS if name != similar}
    return {mark: place for mark, place in all_places().items() if mark not in excluded and not place.startswith(elsewhere)}


@cache
def plugin_places(protocol: str) -> dict[str, str]:
    """Returns mark -> place in the code, for the marks in a plugin protocol's module and in those of its base classes. Empty for
    a built-in protocol. The result is cached, so callers must not change it."""
    if not plugins.is_plugin(protocol):
        return {}
    try:
        bases = getattr(plugins.load(protocol, "protocol"), "__mro__", ())
    except plugins.PluginError:
        return {}  # the runs report it
    found: dict[str, str] = {}
    for module in dict.fromkeys([protocol.partition(":")[0], *(base.__module__ for base in bases)]):
        # Without a source, or with names that are computed, marks are known only once they are reached.
        with contextlib.suppress(OSError, TypeError, KeyError, MarkError):
            found.update(in_source(inspect.getsource(sys.modules[module]), f"{module.replace('.', '/')}.py"))
    return {mark: place for mark, place in found.items() if mark not in all_places()}
