"""Tests of the tools for a user's protocol, with Multi-Paxos: campaigns, the exhaustive search and the conformance suite."""

import json
import subprocess
import sys
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from sim.cli.partition import output
from sim.conformance import protocol as suite
from sim.conformance.protocol_bench import Bench
from sim.examples import paxos
from sim.examples.paxos import Paxos, Slot
from sim.explore.exhaust.protocol import canonical, plugin
from sim.explore.exhaust.scopes import PLUGIN_SCOPES, SCOPES, with_protocol
from sim.explore.exhaust.search import Search
from sim.explore.request import Request
from sim.explore.summary import Summary
from sim.explore.swarm import Options, draw
from sim.explore.worker import Batch
from sim.virtual import subjects
from sim.virtual.plan import Plan
from sim.virtual.world import observed

PAXOS = "sim.examples.paxos:Paxos"


class Pair(NamedTuple):
    value: int


@dataclass(frozen=True)
class Frozen:
    values: list[int]


@pytest.mark.parametrize(
    "make", [Pair, bytearray, range, lambda n: Counter(a=n), lambda n: defaultdict(int, a=n), lambda n: Frozen([n])]
)
def test_the_search_tells_states_apart_whatever_containers_a_core_uses(make: Any) -> None:
    assert len({canonical(make(number)) for number in (1, 1, 2)}) == 2


@pytest.mark.medium
@pytest.mark.simulation
def test_the_search_needs_only_the_class_and_finds_a_leader_that_ignores_what_was_accepted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scope = with_protocol(replace(PLUGIN_SCOPES["elections"], timeouts={"n1": 1, "n2": 1}), plugin(PAXOS))
    found = Search(scope).run(300)
    assert (found.complete, found.violation) == (True, "")
    monkeypatch.setattr(Paxos, "_note", lambda self, slots: None)
    assert "applies another entry at index 1" in Search(scope).run(300).violation


def test_a_scope_with_the_records_of_raft_is_refused() -> None:
    with pytest.raises(ValueError, match="figure-8 is only for a built-in protocol"):
        with_protocol(SCOPES["figure-8"], plugin(PAXOS))


@pytest.mark.simulation
def test_paxos_passes_random_plans_and_its_summary_has_only_its_own_marks() -> None:
    options = Options(protocol=PAXOS)
    results = [observed(replace(draw(seed, options), duration=4_000_000, operations=60)).run() for seed in range(3)]
    summary = Summary(request=Request(options))
    summary.take(Batch(results, 1.0))
    lines = output.ending(summary, {})
    assert lines[-1].startswith("PASSED")
    assert len(lines) < 20
    assert sum("[sim/examples/paxos.py:" in line for line in lines) == 3


@pytest.mark.simulation
def test_a_follower_may_keep_entries_beyond_the_end_of_the_leaders_log(monkeypatch: pytest.MonkeyPatch) -> None:
    plain = Paxos.observe
    monkeypatch.setattr(Paxos, "observe", lambda self: replace(plain(self), last_index=self.last + (self.leader != self.node)))
    plan = Plan(1, protocol=PAXOS, nodes=3, duration=1_000_000, quorum=0, operations=20)
    assert observed(plan).run().outcome == "ok"
    monkeypatch.setattr(Paxos, "observe", lambda self: replace(plain(self), last_index=self.last + 1))
    assert "not reached the same state" in observed(plan).run().text


def test_a_new_leader_proposes_the_entry_of_the_highest_ballot() -> None:
    assert Paxos("n1", ["n1"], Random(0))._pick([Slot(4, b"z"), Slot(8, b"a"), Slot(5, b"m")]) == b"a"


def test_a_candidate_that_is_far_behind_gets_the_log_in_several_promises(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paxos, "BATCH_ENTRIES", 2)
    bench = Bench(Paxos)
    leader = suite.lead(bench)
    behind, other = (node for node in bench.hosts.values() if node is not leader)
    bench.crash(behind.name)
    payloads = [b"%d" % number for number in range(9)]
    bench.propose(leader, *payloads)
    assert bench.run(1_000_000, lambda: bench.payloads() == payloads)
    bench.crash(leader.name)
    bench.resign(other)
    bench.boot(behind.name)
    assert suite.lead(bench) is behind
    bench.settle()


@pytest.mark.medium
def test_the_conformance_suite_demands_reads_at_followers(monkeypatch: pytest.MonkeyPatch) -> None:
    test = suite.test_every_node_serves_read_barriers_unless_the_protocol_has_vital_members
    test(Paxos, subjects.protocol(PAXOS))
    plain = Paxos._begin_read
    monkeypatch.setattr(Paxos, "_begin_read", lambda self, asker, *rest: asker == self.node and plain(self, asker, *rest))
    with pytest.raises(pytest.fail.Exception, match="serves no read barrier"):
        test(Paxos, subjects.protocol(PAXOS))


@pytest.mark.process
def test_conform_tests_a_file_in_the_current_folder_whatever_configuration_lies_there(tmp_path: Path) -> None:
    source = Path(paxos.__file__).read_text(encoding="utf-8")
    (tmp_path / "mine.py").write_text(source.replace("min(self.chosen, self.durable)", "self.chosen"), encoding="utf-8")
    (tmp_path / "conftest.py").write_text("raise ValueError", encoding="utf-8")
    words = ["partition", "conform", "--protocol", "mine:Paxos", "--json", "--", "-k", "does_not_sync or one_node"]
    done = subprocess.run(
        [sys.executable, "-m", "ridethrough", *words], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1, done.stderr
    assert sorted(json.loads(done.stdout)["tests"].values()) == ["failed", "passed"]
    assert "rule 3" in done.stderr
