"""Reads back what a system has acknowledged, once its nodes agree.

A node that has a write now may drop it later: a deposed primary does so when it meets its successor, which can be long after the
heal. So all keys are read from all nodes, round after round, and only the last round counts. Each round first offers every node a
*marker*, a new key. The nodes agree when they answer alike, and all have every marker that was acknowledged in one of the rounds.
Two primaries cannot meet that condition, and neither can a replica that is behind.
"""

import contextlib
import itertools
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Final, cast

import trio

from sim.check.records import AgreementRecord, ReadBackRecord
from sim.drill.systems.connection import CallFailed, NodeConnection
from sim.drill.systems.observer import Observer

STEADY_S: Final = 1.0
"""Several nodes must give the same answers for this long."""
QUIET_S: Final = 3.0
"""The same for any number of nodes if a write is missing, because not every system applies writes in order."""
PAUSE_S: Final = 0.5
"""Between two rounds."""
KEYS_AT_ONCE: Final = 200


@dataclass(slots=True, kw_only=True)
class ReadBack:
    """What one node has answered in the last round."""

    missing: list[str]
    """Acknowledged unique keys that were not found with their values."""
    complete: bool = False
    """Whether every key was asked for. Otherwise `missing` means nothing."""
    current: bool = False
    """Whether the node has the markers of a round, which were written after all other keys."""
    wrong: dict[str, str] = field(default_factory=dict)
    """Those of `missing` that have another value."""
    refused_found: list[str] = field(default_factory=list)
    """Keys that exist although their writes were refused."""
    overwritten: dict[str, str] = field(default_factory=dict)
    """The values of the keys that are written more than once."""
    error: str = ""
    refuses: bool = False
    """Whether the node is ready but refuses reads, as a standby may."""

    def same_data(self, other: ReadBack) -> bool:
        """Return whether both readings have found the same."""
        mine = self.complete, self.missing, self.refused_found, self.overwritten
        return mine == (other.complete, other.missing, other.refused_found, other.overwritten)

    def record(self) -> ReadBackRecord:
        """Return it for run.json."""
        return cast(ReadBackRecord, asdict(self))


@dataclass(slots=True, kw_only=True)
class Agreement:
    """How the reading back has ended."""

    obstacle: str = ""
    """Why the nodes did not agree; empty if they did."""
    in_touch: bool = False
    """Whether all nodes that were read have the markers of the same round. If they differ all the same, that is not a lag."""
    failures: list[str] = field(default_factory=list)
    """What has not come back, where more time would not have helped."""
    late: list[str] = field(default_factory=list)
    """What had not come back when the time for the recovery ran out."""
    adapter_bug: str = ""
    """Why the adapter's answers cannot be trusted; empty if they can."""
    rounds: int = 0

    def record(self) -> AgreementRecord:
        """Return it for run.json."""
        return cast(AgreementRecord, asdict(self))


def value_of(key: str) -> str:
    """Return the value that is written under a unique key."""
    return f"value-of-{key}"


class FinalReader:
    """Reads these keys from every node: unique ones that were `acknowledged` or `refused`, and `overwritten` ones."""

    def __init__(
        self, observer: Observer, *, acknowledged: Sequence[str], refused: Sequence[str], overwritten: Sequence[str]
    ) -> None:
        self.readings: dict[str, ReadBack] = {}
        self.agreement = Agreement()
        self._observer = observer
        self._world = observer.world
        self._acknowledged = acknowledged
        self._refused = refused
        self._overwritten = overwritten
        self._markers: list[list[str]] = []
        """The acknowledged markers of each round that had one."""
        self._rounds_seen: dict[str, set[int]] = {}
        """Node -> the places in `_markers` of which it has every key."""
        self._write_errors: dict[str, str] = {}
        self._read_failures: dict[str, CallFailed] = {}
        self._fewest_missing: dict[str, int] = {}

    async def run(self, left_s: float) -> None:
        """Read until the nodes agree, or until `left_s`, the rest of the time for the recovery, has run out."""
        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(contextlib.closing(self._observer.connect(node))) for node in self._world.places]
            await self._read_until_agreed(connections, left_s)
            self._explain()
            await self._cross_check(connections)

    async def _read_until_agreed(self, connections: Sequence[NodeConnection], left_s: float) -> None:
        began_s = changed_s = trio.current_time()
        deadline_s = began_s + max(left_s, QUIET_S)
        while True:
            round_s, before, was_agreed = trio.current_time(), self.readings, not self.agreement.obstacle
            await self._round([one for one in connections if one.node.name not in self._world.ended])
            agreed = not self.agreement.obstacle
            changed = not before or any(not found.same_data(before[node]) for node, found in self.readings.items())
            if changed or not was_agreed:
                changed_s = round_s
            if self._made_progress() and self._world.subject.system.recovery_s is None:
                deadline_s = max(deadline_s, trio.current_time() + self._observer.recovery_s / 2)
            if agreed and round_s - changed_s >= self._steady_s():
                return
            if agreed and changed and was_agreed and before and round_s > deadline_s:
                self.agreement.obstacle = "the answers keep changing"
                return
            # With a node that has ended, the run has failed. The others may be no quorum, and then waiting is in vain.
            in_vain = self._world.will_not_recover and not self._markers and round_s - began_s >= QUIET_S
            if not agreed and (round_s > deadline_s or in_vain or len(self._world.ended) == len(connections)):
                return
            await trio.sleep(PAUSE_S)

    def _steady_s(self) -> float:
        if any(found.missing for found in self._read().values()):
            return QUIET_S
        return STEADY_S if len(self.readings) > 1 else 0.0

    def _made_progress(self) -> bool:
        """Return whether a node lacks fewer keys than ever before: a replica that is catching up has lost nothing."""
        progress = False
        for node, found in self._read().items():
            fewest = self._fewest_missing.setdefault(node, len(found.missing))
            if len(found.missing) < fewest:
                self._fewest_missing[node], progress = len(found.missing), True
        return progress

    def _read(self) -> dict[str, ReadBack]:
        return {node: found for node, found in self.readings.items() if found.complete}

    # One round

    async def _round(self, connections: Sequence[NodeConnection]) -> None:
        self.agreement.rounds += 1
        markers: list[str] = []
        async with trio.open_nursery() as nursery:
            for connection in connections:
                nursery.start_soon(self._write_marker, connection, markers)
        if markers:
            self._markers.append(markers)
        self.readings = {node.name: ReadBack(missing=list(self._acknowledged)) for node in self._world.places}
        async with trio.open_nursery() as nursery:
            for connection in connections:
                nursery.start_soon(self._read_node, connection)
        seen = [self._rounds_seen[node] for node in self._read()]
        self.agreement.in_touch = bool(seen and set.intersection(*seen))
        self.agreement.obstacle = self._obstacle()

    async def _write_marker(self, connection: NodeConnection, markers: list[str]) -> None:
        key = f"last-{connection.node.name}-{self.agreement.rounds}"
        try:
            await connection.write(key, value_of(key))
        except CallFailed as error:
            self._write_errors[connection.node.name] = str(error)
        else:
            markers.append(key)

    async def _read_node(self, connection: NodeConnection) -> None:
        node = connection.node.name
        found = self.readings[node]
        # The markers come first: what is read after them is at least as new.
        keys = [*itertools.chain(*self._markers), *self._acknowledged, *self._refused, *self._overwritten]
        values: dict[str, str] = {}
        try:
            for start in range(0, len(keys), KEYS_AT_ONCE):
                values.update(await connection.read_many(keys[start : start + KEYS_AT_ONCE]))
        except CallFailed as error:
            self._read_failures[node] = error
            found.error = str(error)
            found.refuses = error.refused and error.sent and self._observer.serves(node)
            return
        self._rounds_seen[node] = {place for place, markers in enumerate(self._markers) if not _missing(markers, values)}
        found.complete, found.current = True, bool(self._rounds_seen[node])
        found.missing = _missing(self._acknowledged, values)
        found.wrong = {key: values[key][:80] for key in found.missing if key in values}
        found.refused_found = [key for key in self._refused if key in values]
        found.overwritten = {key: values[key][:80] for key in self._overwritten if key in values}

    def _unread(self) -> list[str]:
        """Return the nodes that run with intact files, and have neither answered nor refused."""
        silent = [node for node, found in self.readings.items() if not found.complete and not found.refuses]
        return [node for node in silent if node not in self._world.ended and node not in self._world.damaged]

    def _obstacle(self) -> str:
        read = self._read()
        if unread := self._unread():
            return f"{', '.join(unread)} could not be read"
        if not read:
            return "no node could be read"
        if not self._markers:
            return "no node takes a write"
        first = next(iter(read.values()))
        if not all(found.same_data(first) for found in read.values()):
            lacks = ", ".join(f"{node} lacks {len(found.missing):,}" for node, found in read.items())
            return f"the nodes have different data (of the unique keys, {lacks})"
        if not self.agreement.in_touch:
            return "new writes do not reach every node"
        if rivals := self._observer.rival_leaders:
            return f"{' and '.join(rivals)} claim to lead"
        return ""

    # The end

    def _explain(self) -> None:
        """Say what has not come back, and whether more time might have helped."""
        world, agreement = self._world, self.agreement
        intact = {node: how for node, how in world.ended.items() if node not in world.damaged}
        agreement.failures += [f"{node} {how}; {world.log_end(node)}" for node, how in intact.items()]
        unread = self._unread()
        for node in unread:
            failure = self._read_failures[node]
            problem = f"{node} could not be read ({failure}); {world.log_end(node)}"
            if failure.adapter_at_fault:
                agreement.adapter_bug = f"the adapter could not read {node}: {failure}"
            elif self._observer.serves(node) and node not in self._rounds_seen:  # it failed in every round
                agreement.failures.append(problem)
            else:
                agreement.late.append(problem)
        if unread or not agreement.obstacle:
            return
        if self._markers or not self._write_errors:
            agreement.late.append(agreement.obstacle)
        else:
            node = min(self._write_errors)
            agreement.late.append(f"no node takes a write ({node}: {self._write_errors[node]})")

    async def _cross_check(self, connections: Sequence[NodeConnection]) -> None:
        """Ask `read` for a key that seems lost, so that a mistake in `read_many` is not blamed on the system."""
        read = self._read()
        lost = set(self._acknowledged).intersection(*(found.missing for found in read.values()))
        if not read or not lost:
            return
        key = min(lost)
        for connection in connections:
            if connection.node.name in read:
                with contextlib.suppress(CallFailed):  # counted among the adapter's errors
                    if await connection.read(key) == value_of(key):
                        self.agreement.adapter_bug = f"`read` finds {key} on {connection.node.name}, but `read_many` does not"


def _missing(keys: Sequence[str], values: Mapping[str, str]) -> list[str]:
    return [key for key in keys if values.get(key) != value_of(key)]
