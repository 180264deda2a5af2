"""Tests of the exhaustive search, which tries every order of events in a small cluster. It is complete, the rules that reduce the
number of states miss nothing, and each scope finds known bugs of Raft."""

import json
import os
import signal
import subprocess
import sys
from dataclasses import replace
from itertools import permutations
from multiprocessing import active_children
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from consensus.core import NodeId, Out, entry_payload
from consensus.raft import RaftCore
from consensus.raft.messages import RequestVoteReply
from consensus.raft.records import hard_state
from sim.cli.partition import exhaust
from sim.explore.exhaust.bft_member import PAYLOADS
from sim.explore.exhaust.node_table import CHANGE, INSTALL, PROPOSAL, READ, RESTART, SILENCE, SNAPSHOT, SYNC, TIMEOUT, bits
from sim.explore.exhaust.protocol import LATER, NOW, canonical
from sim.explore.exhaust.scopes import SCOPES, Disk, Scope
from sim.explore.exhaust.search import Exploration, Limits, ScopeError, Search

pytestmark = pytest.mark.simulation

ROOT = Path(__file__).parents[3]
ONE_ELECTION = replace(SCOPES["elections"], timeouts=1)


@pytest.mark.medium
def test_a_small_scope_is_searched_completely_and_twice_with_the_same_result() -> None:
    first, second = Search(ONE_ELECTION).run(60), Search(ONE_ELECTION).run(60)
    assert first.complete
    assert not first.violation
    assert first.states == second.states > 50


LARGE = {"figure-8", "lost-entries", "snapshot-and-conflict", "handover", "equivocation"}
"""Scopes whose complete search takes too long here, except `equivocation`, which has a test of its own. `partition.py exhaust`
searches them, too."""


@pytest.mark.medium
@pytest.mark.parametrize("name", sorted(SCOPES.keys() - LARGE))
def test_a_built_in_scope_is_searched_completely(name: str) -> None:
    found = Search(SCOPES[name]).run(300)
    assert (found.complete, found.violation) == (True, "")


def _visit_everything(scope: Scope) -> Search:
    """Search a scope without the rules that keep the number of states small: every step of a node leads to a state of its own,
    and a state is skipped only if exactly the same one was visited."""
    search = Search(scope)
    table, histories, first = search.table, search.histories, search.first()
    met, todo = {first}, [first]
    for nodes, messages, (timeouts, others), history in todo:  # grows while it is read
        for member, node in enumerate(nodes):
            facts, mine = table.facts[node], member % len(timeouts)
            fewer = (*timeouts[:mine], timeouts[mine] - 1, *timeouts[mine + 1 :])
            same = timeouts, others
            awake = scope.slow_disks or not facts.writes
            limited = [
                [SILENCE] if awake and facts.leads else [],
                [RESTART],
                [PROPOSAL] if awake and facts.leads else [],
                [CHANGE + ", ".join(names) for names in scope.changes if awake and facts.leads],
                [READ] if awake and facts.leads else [],
                [f"{SNAPSHOT}{index}" for index in facts.uncovered if awake],
            ]
            possible: list[tuple[object, str | int, Limits]] = [
                (facts.writes, SYNC, same),
                (awake and timeouts[mine], TIMEOUT, (fewer, others)),
                *(
                    (others[place], what, (timeouts, (*others[:place], others[place] - 1, *others[place + 1 :])))
                    for place, inputs in enumerate(limited)
                    for what in inputs
                ),
                (awake and facts.fetches, INSTALL, same),
                *((awake, message, same) for message in bits(messages & table.sent_to[member])),
            ]
            for may, what, limits in possible:
                if may:
                    step = table.step(node, what)
                    after = histories.after(history, scope.members[member], facts, step, table.facts[step.state])
                    state = (*nodes[:member], step.state, *nodes[member + 1 :]), messages | step.sent, limits, after
                    if state not in met:
                        met.add(state)
                        todo.append(state)
    return search


TWO = {"n1": Disk(), "n2": Disk()}
LENT_SNAPSHOT = Scope(
    "a lent snapshot", "", {"n1": Disk(2, (1, 1, 2), "n1", 2), "n2": Disk(1, (1,), "n1")}, timeouts={"n1": 0, "n2": 3}
)
"""Only n2 can be elected, and only after it has fetched n1's snapshot."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "scope",
    [
        ONE_ELECTION,
        Scope("two elections", "", TWO, timeouts=2),
        Scope("a restart", "", TWO, timeouts=2, restarts=1),
        Scope("a slow disk", "", TWO, timeouts=1, restarts=1, slow_disks=True),
        Scope("a command", "", TWO, leader="n1", timeouts={"n1": 1, "n2": 1}, silences=1, proposals=1),
        Scope("a change of members", "", TWO, leader="n1", changes=(("n1",),)),
        Scope("a snapshot", "", {"n1": Disk(2, (1, 2), "n1", 2), "n2": Disk(1, (1, 1), "n2")}, timeouts={"n1": 2}),
        LENT_SNAPSHOT,
        Scope("a read", "", TWO, leader="n1", timeouts={"n2": 1}, reads=1),
        Scope("a new snapshot", "", TWO, leader="n1", proposals=1, snapshots=1),
    ],
    ids=lambda scope: scope.name,
)
def test_the_search_meets_every_state_of_a_node_every_message_and_every_history_with_far_fewer_states(scope: Scope) -> None:
    everything, search = _visit_everything(scope), Search(scope)
    assert search.run(600).complete
    assert set(search.histories.known) == set(everything.histories.known)
    assert search.table.known() == everything.table.known()


def test_runs_in_which_a_server_is_elected_with_a_lent_snapshot_are_searched() -> None:
    search = Search(LENT_SNAPSHOT)
    assert search.run(60).complete
    assert {leader for leaders, _, _ in search.histories.known for leader in leaders} == {(3, "n2")}


@pytest.mark.slow
def test_each_of_the_two_blocks_of_a_byzantine_leader_is_committed_in_some_runs() -> None:
    search = Search(SCOPES["equivocation"])
    found = search.run(900)
    assert (found.complete, found.violation) == (True, "")
    first = {committed[0][1] for _, committed, _ in search.histories.known if committed}
    assert {entry_payload(entry) for entry in first} == {*PAYLOADS}


def test_a_bft_member_counts_neither_repeated_messages_nor_time_outs() -> None:
    """Otherwise the search would never end. `HonestMember.reset` must forget every statistic that the core keeps."""
    search = Search(SCOPES["equivocation"])
    nodes, messages, _, _ = search.first()

    def after(state: int, what: str | int) -> int:
        state = search.table.step(state, what).state
        return search.table.step(state, SYNC).state if search.table.facts[state].writes else state

    for first, second in permutations(bits(messages & search.table.sent_to[0]), 2):
        once = after(after(nodes[0], first), second)
        assert after(after(once, first), second) == once
    for node in nodes:
        gave_up = after(after(node, TIMEOUT), TIMEOUT)
        assert after(gave_up, TIMEOUT) == gave_up


def test_the_time_limit_also_ends_the_search_of_a_core_that_counts_repeated_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    receive = RaftCore.receive

    def counting(self: RaftCore, sender: NodeId, message: Any, now: int, out: Out) -> None:
        self.received = getattr(self, "received", 0) + 1
        assert self.received < 5_000, "the search has ignored its time limit"
        if self.received < 2:
            receive(self, sender, message, now, out)

    monkeypatch.setattr(RaftCore, "receive", counting)
    found = Search(ONE_ELECTION).run(0.1)
    assert (found.complete, found.violation) == (False, "")


def test_a_search_that_is_out_of_time_is_not_complete() -> None:
    found = Search(SCOPES["elections"]).run(0.1)
    assert (found.complete, found.violation) == (False, "")


def test_a_journal_that_contradicts_itself_is_reported_with_the_run_that_wrote_it(monkeypatch: pytest.MonkeyPatch) -> None:
    receive = RaftCore.receive

    def careless(self: RaftCore, sender: NodeId, message: Any, now: int, out: Out) -> None:
        receive(self, sender, message, now, out)
        if out.records:
            out.records.append(hard_state(0, None))

    monkeypatch.setattr(RaftCore, "receive", careless)
    found = Search(replace(ONE_ELECTION, restarts=1)).run(60)
    assert "the term goes back from 1 to 0" in found.violation
    assert found.events[-1].endswith(SYNC)


def test_the_run_shown_for_a_violation_is_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    receive = RaftCore.receive

    def fragile(self: RaftCore, sender: NodeId, message: Any, now: int, out: Out) -> None:
        receive(self, sender, message, now, out)
        assert not (isinstance(message, RequestVoteReply) and self.observe().term == 2)

    monkeypatch.setattr(RaftCore, "receive", fragile)
    found = Search(Scope("two elections", "", TWO, timeouts=2)).run(60)
    assert "AssertionError" in found.violation
    assert any("n1 receives from n2: PreVoteReply(term=2" in event for event in found.events), "nothing else leads to term 2"


def test_a_violation_in_the_election_that_a_scope_begins_with_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RaftCore, "receive", lambda *_: 1 // 0)
    found = Search(SCOPES["figure-8"]).run(60)
    assert "ZeroDivisionError" in found.violation
    assert found.events == ("the start of the members, and the election with which the scope begins",)


def test_a_leader_that_cannot_be_elected_is_an_error_but_nodes_may_start_in_different_terms() -> None:
    alone = Scope("alone", "", {"n1": Disk(), "n2": Disk(), "n3": Disk()}, leader="n1", absent=("n2", "n3"))
    with pytest.raises(ValueError, match="n1 cannot be elected"):
        Search(alone).run(1)
    with pytest.raises(ScopeError, match="the leader n4 is not a member"):
        Search(replace(alone, leader="n4")).run(1)
    split = {"n1": Disk(2, (1,), "n1"), "n2": Disk(2, (1,), "n1"), "n3": Disk(1, (), None)}
    assert Search(Scope("split", "", split)).run(20).violation == ""


def test_states_that_differ_only_in_times_are_equal() -> None:
    class Thing:
        def __init__(self, when: int) -> None:
            self.when, self.times, self.term = when, {"n1": when + 5}, 7

    one, other = Thing(NOW), Thing(LATER)
    assert canonical(one) == canonical(other)
    assert (other.when, other.times, other.term) == (NOW, {"n1": NOW}, 7)


BUGS = {
    "votes-twice": ("elections", "both lead term 1"),
    "majority-is-half": ("elections", "both lead term 1"),
    "votes-for-any-log": ("elections", "without entry 1, which was committed by term 1"),
    "quorum-scan-off-by-one": ("elections", "without entry 1, which was committed by term 1"),
    "late-vote-counted": ("late-votes", "both lead term 2"),
    "vote-apart-from-term": ("restart-in-election", "both lead term 1"),
    "vote-does-not-wait": ("slow-disk", "without entry 2, which was committed by term 2"),
    "append-reply-does-not-wait": ("slow-disk", "without entry 2, which was committed by term 2"),
    "old-entries-committed-by-counting": ("figure-8", "without entry 2, which was committed by term 5"),
    "commit-beyond-the-message": ("figure-8", "applies another entry at index 2"),
    "borrows-any-log": ("lent-entries", "an alarm: its disk has forgotten entry 3"),
    "votes-as-if-nothing-was-lost": ("lost-entries", "without entry 2, which was committed by term 2"),
    "leads-without-lost-entries": ("lost-entries", "without entry 2, which was committed by term 2"),
    "earlier-damage-forgotten": ("restart-after-damage", "without entry 2, which was committed by term 2"),
    "members-switched-at-once": ("removal-and-election", "without entry 4, which was committed by term 2"),
    "joint-quorum-without-the-old": ("removal-and-election", "without entry 4, which was committed by term 2"),
    "joint-quorum-without-the-new": ("removal-and-election", "without entry 5, which was committed by term 2"),
    "previous-term-ignored": ("snapshot-and-conflict", "applies another entry at index 4"),
    "old-leader-followed": ("snapshot-and-conflict", "an alarm: its disk has forgotten entry 4"),
    "repaired-by-the-first-entry": ("partial-repair", "without entry 3, which was committed by term 2"),
    "read-without-round": ("reads", "entry 3 was applied before it began"),
    "read-before-first-commit": ("reads", "entry 2 was applied before it began"),
    "learners-confirm-reads": ("reads-and-learner", "entry 3 was applied before it began"),
    "nobody-lends": ("witness", "n2 is elected in no run"),
    "new-member-asks-for-nothing": ("witness-and-new-member", "n4 is elected in no run"),
    "leaders-on-battery-stay": ("handover", "n2 is elected in no run"),
    "lent-snapshot-stops-old-leader": ("lent-snapshot", "n3 leads term 2 without committed entry 2"),
    "votes-twice-in-a-round": ("equivocation", "two blocks are certified in one round"),
    "votes-where-it-has-given-up": ("equivocation", "is certified and does not extend it"),
    "votes-below-the-highest-certificate": ("equivocation", "is certified and does not extend it"),
    "votes-without-a-reason": ("equivocation", "is certified and does not extend it"),
}
"""Name of a mutant, a version of the code without one safeguard -> (the scope that finds it, part of the violation)."""
BY_COMMAND = "old-entries-committed-by-counting"
"""The mutant that the test of the command searches. The test of all scopes does not repeat that search."""


FIND = """
import json, os, sys
from sim.selfcheck.mutants.import_hook import activate

for mutant, scope in json.loads(sys.argv[1]).items():
    if os.fork():  # each mutant needs a process of its own that has not imported the protocol yet
        os.wait()
        continue
    activate(mutant)
    from sim.explore.exhaust.scopes import SCOPES
    from sim.explore.exhaust.search import Search

    print(json.dumps([mutant, Search(SCOPES[scope]).run(600).violation]), flush=True)
    os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_each_scope_finds_the_bugs_that_it_is_made_for(protocol: str) -> None:
    bugs = {mutant: bug for mutant, bug in BUGS.items() if SCOPES[bug[0]].protocol.name == protocol and mutant != BY_COMMAND}
    wanted = json.dumps({mutant: scope for mutant, (scope, _) in bugs.items()})
    done = subprocess.run([sys.executable, "-c", FIND, wanted], cwd=ROOT, capture_output=True, text=True, check=True)
    found = dict(json.loads(line) for line in done.stdout.splitlines())
    assert {scope for scope, _ in BUGS.values()} | {"competing-changes"} == set(SCOPES)
    assert [mutant for mutant, (_, violation) in bugs.items() if violation not in found[mutant]] == []


def test_after_an_interruption_searches_end_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    def search(self: Search, seconds: float) -> None:
        signal.alarm(5)  # ends the process if the command does not
        signal.pause()

    workers: list[Any] = []

    def interrupted(tasks: object) -> None:
        workers.extend(active_children())
        raise KeyboardInterrupt

    monkeypatch.setattr(Search, "run", search)
    monkeypatch.setattr(exhaust, "as_completed", interrupted)
    CliRunner().invoke(exhaust.exhaust, ["elections", "figure-8", "--jobs", "2"])
    assert [worker.exitcode for worker in workers] == [-signal.SIGKILL] * 2


@pytest.mark.parametrize(("dies", "code", "said"), [(False, 2, "n1 cannot be elected"), (True, 5, "a worker process died")])
def test_a_scope_that_cannot_be_searched_does_not_hide_the_others(
    monkeypatch: pytest.MonkeyPatch, dies: bool, code: int, said: str
) -> None:
    def search(self: Search, seconds: float) -> Exploration:
        if self.scope.name == "elections":
            return Exploration("elections", 1, True, 0.0)
        if dies:
            os.kill(os.getpid(), signal.SIGKILL)
        raise ScopeError("n1 cannot be elected")

    monkeypatch.setattr(Search, "run", search)
    done = CliRunner().invoke(exhaust.exhaust, ["elections", "figure-8", "--jobs", "1", "--json"])
    assert [found["scope"] for found in json.loads(done.stdout)] == ["elections"]
    assert done.exit_code == code
    assert said in done.stderr


@pytest.mark.slow
def test_the_command_shows_a_run_that_leads_to_the_violation() -> None:
    command = [sys.executable, "scripts/partition.py", "exhaust", BUGS[BY_COMMAND][0], "--mutant", BY_COMMAND, "--json"]
    command += ["--seconds", "600"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    (found,) = json.loads(done.stdout)
    assert done.returncode == 1
    assert BUGS[BY_COMMAND][1] in found["violation"]
    assert found["events"][-1].startswith("n3 receives from n2: RequestVoteReply")
    assert len(found["events"]) < 20
    assert "\nFAILED: " in done.stderr


@pytest.mark.process
@pytest.mark.parametrize(("seconds", "code", "word"), [("600", 0, "PASSED"), ("0.001", 4, "VOID")])
def test_the_command_ends_with_its_verdict(seconds: str, code: int, word: str) -> None:
    command = [sys.executable, "scripts/partition.py", "exhaust", "elections", "--jobs", "1", "--seconds", seconds]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout.splitlines()[-1].split(":")[0]) == (code, word)
