"""Tests of the status that a replica reports."""

from dataclasses import replace

import pytest
from replica_bench import MEMBERS, Bench
from replica_requests import ask

from consensus.core import EntryKind
from node.io.monitoring.alarms import FULL, NEARLY_FULL, raised_by
from node.kv import KvMachine
from node.machine import Usage
from node.protocol import UnreachableMembers
from node.ranking import commands
from node.ranking.machine import RankingMachine
from node.ranking.settings import RankingSettings
from node.replica.status import MISSED_US, SILENT_US
from node.replica.tolerance import of_committee


def test_the_status_shows_the_newest_own_digest() -> None:
    bench = Bench()
    status = bench.replica.status(bench.now)
    assert (status["digest"], status["digest_index"]) == (None, None)
    bench.commit(kind=EntryKind.DIGEST)
    status = bench.replica.status(bench.now)
    assert (status["digest"], status["digest_index"]) == (bench.state.digest().hex(), 1)


def test_a_member_is_silent_only_after_the_limit_and_is_then_not_also_shown_as_missed() -> None:
    bench = Bench()
    bench.core.view.heard = {"n2": bench.now - SILENT_US, "n3": bench.now - SILENT_US - 1}
    ask(bench, UnreachableMembers(["n2", "n3"]))
    status = bench.replica.status(bench.now)
    assert (status["silent"], status["missed"]) == (["n3"], ["n2"])


@pytest.mark.parametrize(("age", "missed"), [(MISSED_US - 1, ["n2"]), (MISSED_US, [])])
def test_a_member_is_shown_as_missed_until_the_clients_report_expires(age: int, missed: list[str]) -> None:
    bench = Bench()
    ask(bench, UnreachableMembers(["n2"]))
    now = bench.now + age
    bench.core.view.heard = {"n2": now, "n3": now}
    assert bench.replica.status(now)["missed"] == missed


def test_the_status_shows_the_members_in_text_form_if_the_core_has_one() -> None:
    bench = Bench()
    assert bench.replica.status(bench.now)["members"] == list(MEMBERS)
    bench.core.view.membership = ("n1 voter", "n2 voter", "n3 learner")
    assert bench.replica.status(bench.now)["members"] == ["n1 voter", "n2 voter", "n3 learner"]


def test_only_a_leader_shows_how_many_voters_may_still_fail() -> None:
    bench = Bench()
    assert bench.replica.status(bench.now)["spare"] is None
    bench.core.view.match_index = {"n2": 0, "n3": 0}
    assert bench.replica.status(bench.now)["spare"] == 1
    bench.core.view.quorums = (("n1", "n2"),)
    assert bench.replica.status(bench.now)["spare"] == 0


def test_a_slow_member_of_a_committee_is_named_but_has_not_failed() -> None:
    view = replace(Bench().core.observe(), node="n1", members=("n1", "n2", "n3", "n4"))
    health = of_committee(view, ["n2", "n4"], 3, {}, slow=["n4"])
    assert (health.slow, health.failed, health.silent, health.spare) == (["n4"], ["n2"], ["n2"], 0)


class FullMachine(KvMachine):
    """A machine that has reached its limit on users."""

    makes_room = False

    def usage_of_limits(self) -> dict[str, Usage]:
        return {"users": Usage(used=10, limit=10, makes_room=self.makes_room)}


def test_the_status_shows_the_ranking_model_against_its_limits() -> None:
    machine = RankingMachine(RankingSettings(max_users=5, max_items=7))
    bench = Bench(machine=machine)
    machine.apply([commands.observe([(1, 10), (2, 10), (3, 11)])])

    usage = bench.replica.status(bench.now)["usage"]

    assert usage["users"] == {"used": 3, "limit": 5, "makes_room": False, "expired": 0}
    assert (usage["items"]["used"], usage["items"]["limit"]) == (2, 7)
    assert 0 < usage["bytes"]["used"] < usage["bytes"]["limit"] == bench.state.limits.state


def test_a_witness_reports_no_usage() -> None:
    bench = Bench(machine=FullMachine(), witness=True)

    assert "usage" not in bench.replica.status(bench.now)


def test_a_users_machine_may_have_an_unrelated_attribute_called_usage() -> None:
    class Meter(KvMachine):
        usage = "kilowatt hours"

    bench = Bench(machine=Meter())

    assert "usage" not in bench.replica.status(bench.now)


@pytest.mark.parametrize(("makes_room", "expected"), [(False, {NEARLY_FULL, FULL}), (True, set())])
def test_a_full_machine_raises_alarms_unless_it_makes_room(makes_room: bool, expected: set[str]) -> None:
    machine = FullMachine()
    machine.makes_room = makes_room
    bench = Bench(machine=machine)

    raised = raised_by({"n1": bench.replica.status(bench.now)})

    assert raised.keys() & {NEARLY_FULL, FULL} == expected
