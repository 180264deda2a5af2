"""Asks the members of a BFT cluster how they are, and says what their answers mean for a change of the committee.

A status may come from a Byzantine member, so this module relies on none of its keys or types.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any, Final

from consensus.bft.epochs.change import BEHIND, MAX_CONSENT_BLOCKS, SILENT, WRONG_KEY
from consensus.bft.roster import Roster
from node.admin.members.rejoining import count_signing
from node.admin.statuses import ask_statuses, leader_among
from node.io.client.client import Client
from node.io.config.config import BFT, EPOCH
from node.replica.status import StatusFields

ANSWER_SECONDS: Final = 3.0
"""How long a member may take to connect or to answer."""
_STATUS_SECONDS: Final = 1.0
_UNREADY: Final = {
    SILENT: "does not answer the members",
    BEHIND: "has not caught up",
    WRONG_KEY: "does not have the key that the new committee names",
}

type Statuses = Mapping[str, StatusFields]


async def ask(client: Client, names: Collection[str]) -> Statuses:
    """Return the status of each of these nodes that is connected and answers."""
    answers = await ask_statuses(client, lambda: [name for name in names if name in client.connected], ANSWER_SECONDS)
    return {name: status for name, status in answers.items() if isinstance(status, dict)}


async def show(client: Client, lie: int) -> dict[str, Any]:
    """Return `leader`, `members` and `spare`, as `node.admin.members.changes.show` describes them. The members are those that the
    client has verified. `lie`: that of its configuration, which counts while it has no roster. Raises NodeUnavailable."""
    await client.wait_connected(1, timeout_s=ANSWER_SECONDS)
    # A node tells of later committees before it answers, so the client knows them when all have answered.
    answers = await ask_statuses(client, lambda: client.members, _STATUS_SECONDS)
    roster, names = client.roster, sorted(client.members)
    epoch = EPOCH if roster is None else roster.epoch
    quorum = (len(names) + lie) // 2 + 1 if roster is None else roster.quorum
    answered = {name: status for name in names if isinstance(status := answers.get(name), dict)}
    present = {name: status for name, status in answered.items() if _facts(status).get("epoch", EPOCH) == epoch}

    spare = count_signing(present) - quorum
    if hanging_handover(present, lie):
        spare = min(spare, -1)
    return {"leader": leader_among(present, BFT, in_turn=True, needed=quorum), "members": names, "spare": spare}


def failed(roster: Roster, statuses: Statuses) -> dict[str, str]:
    """Return the members that cannot take part in a change, each with the reason."""
    reasons = {}
    for name in roster.names:
        status = statuses.get(name)
        if status is None:
            reasons[name] = "does not answer (start it)"
        elif _facts(status).get("rejoining"):
            reasons[name] = "has lost its disk, and has not rejoined yet"
        elif _facts(status).get("epoch") != roster.epoch:
            reasons[name] = "has not learned of the last change yet"
    return reasons


def has_state(status: StatusFields, epoch: int, start_index: int) -> bool:
    """Return whether a node is in this epoch, and has a snapshot of its first state or of a later one."""
    index = status.get("snapshot_index")
    return _facts(status).get("epoch") == epoch and type(index) is int and index >= start_index


def committed_height(status: StatusFields, epoch: int) -> int | None:
    """Return how many blocks of this epoch a member has committed, or None if it is in another one, or has committed the end."""
    height = _facts(status).get("committed_height")
    is_in_epoch = _facts(status).get("epoch") == epoch and status.get("members_settled")
    return height if is_in_epoch and type(height) is int else None


def consents_end(status: StatusFields, height: int) -> int:
    """Return the height at which the consents of a member expire that has just withdrawn them at `height`."""
    end = _facts(status).get("consents_end_height")
    if type(end) is not int:
        return height + MAX_CONSENT_BLOCKS
    return min(end, height + 2 * MAX_CONSENT_BLOCKS)  # a Byzantine member must not make the operator wait for ever


def hanging_handover(statuses: Statuses, lie: int) -> str:
    """Return why the handover hangs, if an honest member must be among those that say so."""
    return _said_by_enough([_facts(status).get("handover_hangs") for status in statuses.values()], lie + 1)


class Standing:
    """How far the change from `present` to `roster` is, according to these members."""

    def __init__(self, present: Roster, roster: Roster, statuses: Statuses) -> None:
        self._present = present
        self._statuses = statuses
        found: dict[str, Any] = {name: _facts(status).get("change") for name, status in statuses.items()}
        self._changes = {name: one for name, one in found.items() if _is_about(one, roster)}
        self.asked = sorted(self._changes)
        """The members whose operators have asked for the change."""

        # A reason counts if an honest member must be among those that give it, or if all that were asked give it.
        enough = min(present.lie + 1, len(self.asked))
        self.disagreement = _said_by_enough([change.get("disagreement") for change in self._changes.values()], enough)
        """Why the dry run of the handover has failed, if it has."""
        given: Counter[tuple[str, str]] = Counter()
        for change in self._changes.values():
            unready = change.get("unready")
            for name in set(_names_in(change.get("waits_for"))).intersection(roster.names):
                if isinstance(unready, dict) and unready.get(name) in tuple(_UNREADY):
                    given[name, unready[name]] += 1
        self.obstacles = {name: _UNREADY[reason] for (name, reason), count in sorted(given.items()) if count >= enough}
        """The nodes for which the members wait, each with the reason."""

    @property
    def goes_on_by_itself(self) -> bool:
        """Whether the change needs no further operator and no further node."""
        return len(self.asked) >= self._present.quorum and not self.obstacles

    def why_not(self) -> str:
        """Return what is wrong with the nodes of both committees."""
        if self.goes_on_by_itself:
            return f"Enough nodes take part, and {self.describe()}. Give a longer --wait"
        return sentences(self.obstacles | failed(self._present, self._statuses)) or self.describe()

    def describe(self) -> str:
        """Return a line that says what the change is waiting for. Empty if no member knows."""
        if any(self._statuses[name].get("members_settled") is False for name in self.asked):
            return "the old committee has ended, and signs its last state"
        if self.obstacles:
            return f"waiting: {sentences(self.obstacles)}"
        if not self.asked:
            return ""
        consents = {*_names_in(change.get("consents")) for change in self._changes.values()}
        if self.goes_on_by_itself and not consents:
            return "the members compare their snapshots"
        return f"{len(consents.intersection(self._present.names))} members have consented, and {self._present.quorum} are needed"


def sentences(reasons: Mapping[str, str]) -> str:
    """Join what is said of several nodes."""
    return " ".join(f"{name} {reason}." for name, reason in sorted(reasons.items()))


def _facts(status: StatusFields) -> dict[str, Any]:
    facts = status.get("facts")
    return facts if isinstance(facts, dict) else {}


def _is_about(change: object, roster: Roster) -> bool:
    return isinstance(change, dict) and change.get("roster") == roster.digest().hex()


def _names_in(value: object) -> list[str]:
    return [name for name in value if isinstance(name, str)] if isinstance(value, list) else []


def _said_by_enough(values: Collection[object], enough: int) -> str:
    """Return the most common of these texts, if there are enough of them."""
    texts = [value for value in values if value and isinstance(value, str)]
    return Counter(texts).most_common(1)[0][0] if texts and len(texts) >= enough else ""
