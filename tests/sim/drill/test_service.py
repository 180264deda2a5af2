"""Tests that a drill says what its users got, and fails only where that was less than promised."""

import json
from dataclasses import replace

import pytest
from virtual_drills import explained, failed, made, run

from node.replica.tunnels import Forwarder
from sim.check.history import Operation
from sim.cli.drill.summary import summary
from sim.drill.service import check_service, is_overloaded, service_of
from sim.grid.phases import read_phases
from sim.report.html import render

MS = 1000
S = 1_000_000
ONE_CLIENT = 'workload = { machine = "kv", clients = 1, deadline_s = 5 }\n'
FAULT = {"fault 1": (2 * S, 7 * S)}


# Invented histories of 10 s


def requests(op, begin_s, end_s, took_ms=2, outcome="ok", client="c", tier="fresh"):
    """Ten a second."""
    times = range(round(begin_s * S), round(end_s * S), 100 * MS)
    return [Operation(op, client, at, at + took_ms * MS, outcome, tier=tier) for at in times]


def around_fault(op, **during):
    return [*requests(op, 0, 2), *requests(op, 2, 7, **during), *requests(op, 7, 10)]


def measured(tmp_path, history, text="", **more):
    plan = made(tmp_path, "seconds = 10\n" + text)
    facts = {"load_begin_us": 0, "load_end_us": 10 * S, "machine": plan.workload.machine, "cuts": [], "faults": [], **more}
    return service_of(facts, history, plan), facts, plan


def figures(tmp_path, history, text="", **more):
    return measured(tmp_path, history, text, **more)[0].as_json(FAULT)


@pytest.mark.parametrize(
    "stuck",
    [
        Operation("write", "c", 2 * S, 7 * S, "ok"),
        Operation("write", "c", 2 * S, None, "unknown"),
        Operation("query", "c", 2 * S, 7 * S, "failed"),
    ],
)
def test_a_client_that_waits_is_served_neither_writes_nor_reads(tmp_path, stuck):
    others = [one for op in ("write", "query") for one in [*requests(op, 0, 2), *requests(op, 7, 10)]]

    found = figures(tmp_path, [stuck, *others], ONE_CLIENT)

    assert (found["run"]["write_availability"], found["run"]["read_availability"]) == (0.5, 0.5)
    assert found["worst"] == found["events"][0]


def test_one_of_four_clients_that_waits_costs_a_quarter(tmp_path):
    history = [Operation("write", "stuck", 2 * S, 7 * S, "ok"), *requests("write", 0, 10)]

    found = figures(tmp_path, history, 'workload = { machine = "kv", clients = 4 }')

    assert found["worst"]["write_availability"] == 0.75


def test_late_updates_of_the_model_do_not_count_against_rank_requests(tmp_path):
    found = figures(tmp_path, [*around_fault("write", took_ms=501), *requests("query", 0, 10)])

    assert (found["run"]["write_availability"], found["run"]["read_availability"]) == (0.5, 1)


@pytest.mark.parametrize(
    ("history", "figure", "value"),
    [
        (around_fault("write", outcome="refused"), "write_availability", 0),
        (around_fault("query", tier="stale"), "fresh_share", 0),
        (around_fault("query", tier="popularity"), "fresh_share", 0),
        (around_fault("write", took_ms=200), "write_p50_ms", 200),
    ],
)
def test_any_kind_of_bad_service_is_the_worst_period(tmp_path, history, figure, value):
    worst = figures(tmp_path, history)["worst"]

    assert (worst["events"], worst["begin_us"], worst["end_us"], worst[figure]) == (["fault 1"], 2 * S, 7 * S, value)


@pytest.mark.parametrize(("stalls", "is_named"), [(1, False), (10, True)])
def test_stalls_within_the_limit_are_named_if_they_are_more_than_a_failover(tmp_path, stalls, is_named):
    history = requests("write", stalls, 10)
    for second in range(stalls):
        history += [*requests("write", second, second + 0.1, took_ms=400), *requests("write", second + 0.4, second + 1)]

    found = figures(tmp_path, history, ONE_CLIENT)

    assert found["run"]["write_availability"] == 1
    assert (found["worst"] is not None) is is_named


@pytest.mark.parametrize(("every", "is_named"), [(100, False), (12, True)])
def test_short_failures_are_named_only_if_they_are_frequent(tmp_path, every, is_named):
    history = [one if number % every else replace(one, outcome="refused") for number, one in enumerate(requests("write", 0, 10))]

    assert (figures(tmp_path, history)["worst"] is not None) is is_named


def test_a_light_load_is_no_outage_and_missing_reads_are_not_measured(tmp_path):
    found = figures(tmp_path, requests("write", 1, 10)[::40])["run"]

    assert (found["write_availability"], found["read_availability"], found["fresh_share"]) == (1, None, None)


def test_another_system_serves_while_any_of_its_nodes_does(tmp_path):
    primary = [*requests("write", 0, 2, client="writer-n1"), *requests("write", 2, 10, outcome="unknown", client="writer-n1")]
    standby = [*requests("write", 0, 3, outcome="refused", client="writer-n2"), *requests("write", 3, 10, client="writer-n2")]

    found = figures(tmp_path, primary + standby, ONE_CLIENT, system={}, nodes=["n1", "n2"])

    assert found["run"]["write_availability"] == 0.9


@pytest.mark.parametrize(
    ("limits", "results"),
    [
        ("", []),
        ("max_write_ms = 200", [True]),
        ("max_write_ms = 199", [False]),
        ("max_write_ms = 199, min_writes_in_time = 0.5", [True]),
        ("max_write_ms = 199, min_writes_in_time = 0.501", [False]),
    ],
)
def test_the_latency_of_writes_can_be_limited(tmp_path, limits, results):
    service, _, plan = measured(tmp_path, around_fault("write", took_ms=200), f"require = {{ {limits} }}")

    assert [check.passed for check in check_service(service, plan)] == results


@pytest.mark.parametrize(
    ("text", "took_ms", "overloaded"),
    [
        ("writes.per_s = 5000", 900, True),
        ("writes.per_s = 5000", 2, False),
        ("", 900, False),
        ("cluster.rank_per_s = 5", 2, True),
    ],
)
def test_a_slow_cluster_is_called_overloaded_only_under_a_heavy_load(tmp_path, text, took_ms, overloaded):
    assert is_overloaded(*measured(tmp_path, requests("write", 0, 10, took_ms), text)) is overloaded


# Drills on virtual time

SMALL = 'cluster.nodes = 3\nworkload = { machine = "kv", per_s = 30 }\n'
OUT_OF_REACH = 'kind = "partition", pairs = ["leader>outside", "outside>leader"]'
ALL_NARROW = 'kind = "rate", kbytes_per_s = 0.02'


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
@pytest.mark.parametrize(
    ("fault", "limits", "failures"),
    [
        (OUT_OF_REACH, "", ["progress_during_faults"]),
        (f"{OUT_OF_REACH}, progress = false", "", []),
        # The backlog of this link would take minutes at its low rate.
        (ALL_NARROW, "", []),
        (ALL_NARROW, "max_progress_ms = 3000", ["progress_during_faults"]),
        (ALL_NARROW, "max_outage_ms = 1000, min_in_time = 0.9", ["write_outages", "answered_in_time"]),
        ('kind = "delay", delay_ms = 4000', "", []),
    ],
)
def test_an_outage_is_always_named_and_fails_a_promise_or_a_stated_limit(tmp_path, monkeypatch, fault, limits, failures):
    # With this mutant, a leader that is out of reach stops all writes.
    monkeypatch.setattr(Forwarder, "to_leader", lambda *arguments: None)
    text = f"{SMALL}faults = [{{ at_s = 1, for_s = 5, {fault} }}]\nrequire = {{ {limits} }}"

    verdict = run(made(tmp_path, text), tmp_path / "run")

    assert (failed(verdict), verdict["void"]) == (failures, False), explained(verdict)
    assert any("worst" in line.plain and "fault 1" in line.plain for line in summary(verdict, 200))
    (recorded,) = json.loads((tmp_path / "run/run.json").read_text())["faults"]
    assert recorded["progress"] == ("progress_during_faults" in failures)


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
@pytest.mark.parametrize("fault", [OUT_OF_REACH, 'kind = "partition", pairs = ["n1>outside", "outside>n2"]'])
def test_writes_are_owed_and_go_on_while_clients_reach_one_member(tmp_path, fault):
    verdict = run(made(tmp_path, f"{SMALL}faults = [{{ at_s = 1, for_s = 4, {fault} }}]"), tmp_path / "run")

    assert not explained(verdict)
    assert json.loads((tmp_path / "run/run.json").read_text())["faults"][0]["progress"]


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_verdict_report_and_grid_show_that_a_cluster_was_dark_for_half_of_its_run(tmp_path):
    plan, folder = made(tmp_path, SMALL + 'seconds = 8\ncuts = [{ at_s = 1, dark_s = 4, domain = "all" }]'), tmp_path / "run"

    service = run(plan, folder)["service"]

    assert 0.3 < service["run"]["write_availability"] < 0.55
    assert service["events"][0]["read_availability"] < 0.1
    assert read_phases(folder, {"cuts": [1]}, plan)[0].write_availability == service["run"]["write_availability"]
    assert "worst period" in render(folder).read_text(encoding="utf-8")
