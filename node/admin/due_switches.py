"""Finds the switches that an upgraded cluster still needs, to work as a new one does.

An old log must keep its meaning, and a switch changes rankings or cannot be undone. So no node switches by itself, and `status`
tells the operator how to. A setting that is a matter of choice, such as `forgetting`, is never due.
"""

import shlex
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from consensus.hashing import SHA256
from node.admin.results import JsonResult
from node.io.config.config import BY_NAMES
from node.ranking.settings import MODEL, RULES, STEADY_FORGETTING
from node.ranking.switching import FORMAT_OF_MODEL, FORMAT_OF_RULES
from node.replica.status import StatusFields

GUIDE: Final = "docs/how-to/upgrade-a-cluster.md"
_BEFORE_RANKING_SWITCH: Final = "The switch cannot be undone, and a news site should give forgetting=1"


@dataclass(frozen=True, kw_only=True)
class DueSwitch(JsonResult):
    """Something in which a cluster differs from a new one until its operator switches it."""

    name: str
    """`model`, `rules`, `leaders` or `hash`."""
    text: str
    """What is out of date, and what to know or do, for people."""
    command: str | None
    """The shell command that makes the switch. None if the configuration of each node must be edited."""


def due_switches(statuses: Iterable[StatusFields], folder: Path, *, is_local: bool) -> list[DueSwitch]:
    """Return the switches that are due according to the nodes that have answered. `folder`: the one that commands need."""
    answers = list(statuses)

    def most_say(is_out_of_date: Callable[[StatusFields], bool | None]) -> bool:
        # A single node may lag behind, or lie.
        opinions = [opinion for status in answers if (opinion := is_out_of_date(status)) is not None]
        return 2 * sum(opinions) > len(opinions)

    def command(words: str) -> str:
        return f"ridethrough {words} --folder {shlex.quote(str(folder))}"

    due = []
    newest_rules = f"rules={RULES} forgetting={STEADY_FORGETTING}"
    if most_say(lambda status: _has_format_below(status, FORMAT_OF_MODEL[MODEL])):
        text = f"the cluster ranks with an earlier model than model {MODEL}. {_BEFORE_RANKING_SWITCH}"
        due.append(DueSwitch(name="model", text=text, command=command(f"model configure model={MODEL} {newest_rules}")))
    elif most_say(lambda status: _has_format_below(status, FORMAT_OF_RULES[RULES])):
        text = f"the model has earlier rules than rules={RULES}. {_BEFORE_RANKING_SWITCH}"
        due.append(DueSwitch(name="rules", text=text, command=command(f"model configure {newest_rules}")))

    if most_say(_leads_by_names):
        text = "the members lead in the order of their names, not of their power domains. The switch cannot be undone"
        if is_local:
            due.append(DueSwitch(name="leaders", text=text, command=command("cluster switch-leaders")))
        else:
            steps = f'Add leaders = "domains" to [committee] of one member after the other, and restart it, as {GUIDE} describes'
            due.append(DueSwitch(name="leaders", text=f"{text}. {steps}", command=None))

    if most_say(_hashes_with_sha256):
        steps = f'Add hash = "blake3" to [storage] of every node, and restart all together, as {GUIDE} describes'
        due.append(DueSwitch(name="hash", text=f"the log is hashed with SHA-256, which is slow. {steps}", command=None))
    return due


# Each of these returns None if the status does not tell. It may come from a Byzantine member, so no type is taken for granted.


def _has_format_below(status: StatusFields, newest: int) -> bool | None:
    found = status.get("model_format")
    if status.get("machine") != "ranking" or type(found) is not int:
        return None
    return found < newest


def _leads_by_names(status: StatusFields) -> bool | None:
    facts = status.get("facts")
    # A new cluster gets its schedule with the first block.
    if not isinstance(facts, dict) or "leaders" not in facts or not facts.get("committed_height"):
        return None
    return bool(facts["leaders"] == BY_NAMES)


def _hashes_with_sha256(status: StatusFields) -> bool | None:
    return status["hash"] == SHA256 if "hash" in status else None
