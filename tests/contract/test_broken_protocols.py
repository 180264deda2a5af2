"""Tests the conformance tests: each protocol here breaks one rule, and `protocol_bench.Bench` must report which one."""

import random
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

import pytest

from consensus.bft.core import BftCore
from consensus.bft.storage import records as bft_records
from consensus.bft.timing import Timing as BftTiming
from consensus.core import CoreView, Out, Record, Refusal, encode_entry
from consensus.raft import RaftCore, Timing, records
from sim.conformance.protocol_bench import Bench, storm
from sim.examples.fixed_leader import Append, FixedLeader
from sim.faults.byzantine.committee import committee, notary
from sim.selfcheck.mutants.catalogue import ROOT

pytestmark = [pytest.mark.simulation, pytest.mark.medium]


class DeliversUnsyncedEntries(FixedLeader):
    def _deliver(self, out: Out) -> None:
        self.durable_index = len(self.log)
        super()._deliver(out)


class TicketWithoutRecords(FixedLeader):
    def _append(self, entries: list[bytes], out: Out) -> None:
        super()._append(entries, out)
        out.ticket = len(self.log)


class DeliversTwice(FixedLeader):
    def persisted(self, ticket: int, now: int, out: Out) -> None:
        super().persisted(ticket, now, out)
        out.committed += out.committed[-1:]


class AnswersReadsWithoutQuorum(FixedLeader):
    def read(self, token: int, now: int, out: Out, lazy: bool = False) -> None:
        out.reads.append((token, self.delivered_index))


class HandlesTimeoutsEarly(FixedLeader):
    def timeout(self, now: int, out: Out) -> None:
        super().timeout(max(now, self.deadline), out)


class RefusesAndAppends(FixedLeader):
    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        refusal = super().propose(payloads, now, out)
        if refusal is not None:
            self._append([encode_entry(len(self.log) + 1, 1, *payloads[0])], out)
        return refusal


class UsesGlobalRandomNumbers(FixedLeader):
    def timeout(self, now: int, out: Out) -> None:
        due = now >= self.deadline
        super().timeout(now, out)
        if due:
            self.deadline += random.randrange(1000)


class SendsBeforeSyncing(RaftCore):
    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        super().receive(sender, message, now, out)
        self._hurry(out)

    def timeout(self, now: int, out: Out) -> None:
        super().timeout(now, out)
        self._hurry(out)

    def _hurry(self, out: Out) -> None:
        out.now += out.wait
        out.wait.clear()


class OmitsVoteFromStateRecords(RaftCore):
    def state_records(self) -> list[Record]:
        return [record for record in super().state_records() if record[0] != records.HARD_STATE]


class RecordsNoVote(RaftCore):
    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        super().receive(sender, message, now, out)
        kept = [record for record in out.records if record[0] != records.HARD_STATE]
        out.records[:] = kept or out.records[:0]
        out.ticket -= not kept and out.ticket > 0


class RecordsNoSignedMessages(BftCore):
    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        super().receive(sender, message, now, out)
        kept = [record for record in out.records if record[0] != bft_records.SAFETY]
        out.records[:] = kept
        out.ticket -= not kept and out.ticket > 0


class OmitsSignedMessagesFromStateRecords(BftCore):
    def state_records(self) -> list[Record]:
        return [record for record in super().state_records() if record[0] != bft_records.SAFETY]


class DeliversUnsyncedBlocks(BftCore):
    def _after(self, now: int, out: Out) -> None:
        self.ledger.journal.durable, durable = 1 << 60, self.ledger.journal.durable
        self.ledger.deliver(now, out)
        self.ledger.journal.durable = durable
        super()._after(now, out)


class LeadsAfterResigning(FixedLeader):
    def resign(self, now: int, out: Out) -> None:
        out.changed = True


class ChangesStateInObserve(FixedLeader):
    def observe(self) -> CoreView:
        self.commit_index += 1
        view = super().observe()
        view.term = self.commit_index
        return view


class SendsToItself(FixedLeader):
    def timeout(self, now: int, out: Out) -> None:
        if now >= self.deadline:
            out.now.append((self.node, Append(0, 0, [])))
        super().timeout(now, out)


def run_tests(kind: Any, bft_seeds: int = 3) -> None:
    """Run a short version of the conformance tests."""

    def make(node: str, members: Sequence[str], rng: random.Random) -> Any:
        if issubclass(kind, RaftCore):
            return kind(node, members, rng, Timing(retain_bytes=300))
        if issubclass(kind, BftCore):
            timing = BftTiming(round=100_000, idle=50_000, resend=80_000, mark_heights=4, snapshot_bytes=3_000)
            return kind(node, committee(members), notary(tuple(members), 0).keyring(node), rng, timing)
        return kind(node, members, rng)

    for seed in range(bft_seeds if issubclass(kind, BftCore) else 8):
        bench = Bench(make, 3, seed)
        bench.settle()
        for token, node in enumerate(bench.hosts.values()):
            bench.propose(node, b"%d" % token)
            bench.read(node, token)
            bench.run(300_000)
        storm(bench, 60)
        bench.settle(60_000_000)
        bench.replay()
        for node in bench.hosts.values():
            bench.resign(node)
        bench.run(1_000_000)


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        (DeliversUnsyncedEntries, r"rule 3|durable|is committed before|differs from the one"),
        (TicketWithoutRecords, "the ticket must grow exactly"),
        (DeliversTwice, "is handed out after"),
        (AnswersReadsWithoutQuorum, "were committed before its request"),
        (HandlesTimeoutsEarly, "before its deadline"),
        (RefusesAndAppends, "refuses entries but appends them"),
        (UsesGlobalRandomNumbers, "another output when it is repeated"),
        (SendsBeforeSyncing, "both lead term|differs from the one|rule [23]|is committed before|no progress"),
        (OmitsVoteFromStateRecords, "cannot recover"),
        (RecordsNoVote, "a restart after sending"),
        (RecordsNoSignedMessages, "a restart after sending|the ticket must grow exactly"),
        (OmitsSignedMessagesFromStateRecords, "cannot recover"),
        (DeliversUnsyncedBlocks, "rule 3"),
        (LeadsAfterResigning, "leads although it has resigned"),
        (ChangesStateInObserve, "observe"),
        (SendsToItself, "a message to itself"),
    ],
    ids=lambda value: value.__name__ if isinstance(value, type) else "",
)
def test_a_protocol_that_breaks_a_rule_fails_with_the_name_of_that_rule(kind: Any, words: str) -> None:
    with pytest.raises(AssertionError, match=words):
        run_tests(kind, bft_seeds=20)  # it ends at the first seed that shows the mistake, and not every seed does


@pytest.mark.parametrize("kind", [FixedLeader, RaftCore, BftCore])
def test_correct_protocols_pass(kind: Any) -> None:
    run_tests(kind)


@pytest.mark.process
def test_a_protocol_that_needs_every_node_is_not_tested_without_one() -> None:
    command = [sys.executable, "-m", "pytest", "tests/contract/test_protocol_contract.py", "-p", "no:cacheprovider"]
    command += ["--protocol", "every_node_needed:EVERY_NODE", "-k", "minority or does_not_sync"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
    assert "3 skipped" in done.stdout
