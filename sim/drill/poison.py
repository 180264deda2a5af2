"""The fault `poison`: fake users promote some items, and an operator who sees the alarm rolls the model back.

The model bounds what one user can contribute, so the attack needs many. Each of them alternates between items that real users
have just taken and the promoted ones, which makes these both popular and similar to everything."""

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from node.io.client.client import Client
from node.io.monitoring.alarms import SURGE
from node.protocol import Consistency
from node.ranking import commands, queries
from sim.check.delay import Delay
from sim.check.history import Operation
from sim.check.reasons import because
from sim.check.records import TOOK_EFFECT, FaultRecord, OpenFaultRecord, PoisonRecord
from sim.check.verdict import Check, Requirements, Result, Void
from sim.drill.load import OperationRecorder, Writer
from sim.scenario.scenario import ScenarioFault
from sim.workload import client_operations
from sim.workload.stream import DEPTH, Pair, Stream
lazy from sim.drill.quality import Replays
lazy from sim.workload.quality import FullRanking

USERS_IN_COMMAND: Final = commands.MAX_ROWS // (2 * DEPTH)
BAIT: Final = 2000
"""Fake users choose among the items of this many of the latest real interactions."""
AFTERWARDS: Final = 2000
"""The quality after the rollback is measured on this many interactions: soon, because an attack also fades by itself."""
DEADLINE_S: Final = 30.0
ALARM_US: Final = 1_000_000
"""The drill learns of an alarm within this time, if it and the nodes can run."""


@dataclass(slots=True, kw_only=True)
class Poisoner:
    """Plays the attacker and the operator. Their commands are in the history, like those of the load."""

    client: Client
    recorder: OperationRecorder
    writer: Writer
    stream: Stream
    alarmed: Callable[[str], bool]
    """Whether a node has raised the alarm with this name."""
    note: Callable[[str], None]
    _fake: int = 0
    """The id of the latest fake user."""

    async def run(self, plan: ScenarioFault, record: OpenFaultRecord, rng: random.Random) -> None:
        """Publish a version, attack for `plan.for_s`, and roll back if the alarm was raised. Fills in the fault's `record`."""
        version, taken = f"before {record['label']}", Counter(self.stream.items)
        promoted = sorted((item for item, _ in self.stream.catalogue), key=taken.__getitem__)[:DEPTH]
        facts = PoisonRecord(items=promoted, alarm=False, rollback_index=None, refused=[], first=0, last=0)
        await self._operate(facts, commands.publish(version), commands.rollback(commands.LIVE))
        record.update({"at_us": self.recorder.now(), "poison": facts, "counts": {"fake_users": 0}})
        facts["first"] = facts["last"] = self.writer.interactions
        self.note(f"{plan.users:,} fake users promote {len(promoted)} items")
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for first in range(0, plan.users, USERS_IN_COMMAND):
                count = min(USERS_IN_COMMAND, plan.users - first)
                nursery.start_soon(self._attack, list(self._interactions(count, promoted, rng)), record)
                await trio.sleep_until(began + plan.for_s * (first + count) / plan.users)
        facts["alarm"] = self.alarmed(SURGE)
        if facts["alarm"]:
            self.note(f"the operator rolls back ({plan.rollback or 'reset'}), and lets the learning model serve again")
            back = commands.rollback(version, reset=plan.rollback != "plain")
            facts["rollback_index"] = await self._operate(facts, back, commands.rollback(commands.LIVE))
            # What does a new visitor get? The load asks only for known users.
            answer = await self.client.query(queries.rank(None), Consistency.LINEARIZABLE, patience_ms=int(DEADLINE_S * 1000))
            facts["popular"] = queries.decode_ranking(answer.result).items
        facts["last"], record["until_us"] = self.writer.interactions, self.recorder.now()

    def _interactions(self, users: int, promoted: Sequence[int], rng: random.Random) -> Iterator[Pair]:
        self._fake = self._fake or max(self.stream.users)
        sent = max(1, self.writer.interactions)
        bait = self.stream.items[max(0, sent - BAIT) : sent]
        for _ in range(users):
            self._fake += 1
            for item in rng.sample(promoted, len(promoted)):
                yield self._fake, rng.choice(bait)
                yield self._fake, item

    async def _attack(self, interactions: list[Pair], record: OpenFaultRecord) -> None:
        operation = await client_operations.write(self.client, self.recorder, commands.observe(interactions), DEADLINE_S)
        if operation.outcome == "ok":
            record[TOOK_EFFECT] = True
            record["counts"]["fake_users"] += len({user for user, _ in interactions})

    async def _operate(self, facts: PoisonRecord, *orders: bytes) -> int | None:
        """Send an operator's commands, one after the other. Returns the log index of the last one."""
        for command in orders:
            operation = await client_operations.write(self.client, self.recorder, command, DEADLINE_S)
            problem = operation.error if operation.result is None else commands.decode_result(operation.result).text
            if problem:
                facts["refused"].append(problem)
        return operation.index


def check_recovery(
    faults: Sequence[FaultRecord], operations: Sequence[Operation], replays: Replays, required: Requirements
) -> list[Result]:
    """Return the checks of a run with a fault of kind `poison`, and the reasons why it proves nothing."""
    fault = next((fault for fault in faults if "poison" in fault), None)
    if fault is None:
        return []
    facts, stream = fault["poison"], replays.stream
    first, last = facts["first"], facts["last"]
    after = stream.head(last + AFTERWARDS)

    def exams() -> tuple[FullRanking, FullRanking]:
        return FullRanking.of(stream.head(last), last - first), FullRanking.of(after, len(after) - last)

    (poisoned, restored), (clean, undisturbed) = replays.of_cluster(*exams()), replays.undisturbed(*exams())
    # No rollback can keep what real users taught the model during the attack.
    [possible] = replays.undisturbed(exams()[1], frozen=range(first, last))
    share = required.min_quality_restored
    during = f"{poisoned.ndcg_at_10:.4f} during the attack ({clean.ndcg_at_10:.4f} without it)"
    # If the drill has not seen the alarm at the end of the attack, it orders no rollback, and all three checks fail.
    no_alarm = [] if facts["alarm"] else [Delay(fault["until_us"] - ALARM_US, fault["until_us"], ALARM_US, ended=False)]
    results: list[Result] = [
        Check.of_time("poison_alarm", no_alarm, f"{'a' if facts['alarm'] else 'no'} node raised {SURGE} during the attack", 1),
        _check_answers(facts, operations, no_alarm),
        Check(
            "quality_restored",
            restored.ndcg_at_10 >= share * possible.ndcg_at_10,
            f"NDCG@10 among all items is {during}, and {restored.ndcg_at_10:.4f} after it ({undisturbed.ndcg_at_10:.4f}); "
            f"required are {share:.0%} of the {possible.ndcg_at_10:.4f} of a model that only stopped learning meanwhile",
            restored.events,
            delays=no_alarm,
        ),
    ]
    if poisoned.ndcg_at_10 >= share * clean.ndcg_at_10:
        results.append(Void(because("harmless_poison", poisoned=poisoned.ndcg_at_10, clean=clean.ndcg_at_10)))
    return results


def _check_answers(facts: PoisonRecord, operations: Sequence[Operation], no_alarm: Sequence[Delay]) -> Check:
    """Check what clients really received after the rollback."""
    if facts["refused"] or facts["rollback_index"] is None:
        return Check(
            "poison_gone", False, f"there was no rollback: {'; '.join(facts['refused']) or 'no alarm'}", 1, delays=no_alarm
        )
    answers = [facts["popular"]] + [
        queries.decode_ranking(operation.result).items[:DEPTH]
        for operation in operations
        if operation.op == "query" and operation.result is not None and (operation.index or 0) >= facts["rollback_index"]
    ]
    # In a small catalogue, even the rarest items are recommended now and then, but not most of them at once.
    poisoned = sum(2 * len(set(items).intersection(facts["items"])) > len(items) for items in answers)
    detail = f"{poisoned:,} of {len(answers):,} answers after the rollback consist mostly of the promoted items"
    return Check("poison_gone", not poisoned, detail, len(answers))
