"""Tests that a drill fails a cluster which is slow but connected and acknowledges nothing, and no cluster that is merely late."""

import pytest
from virtual_drills import explained, failed, made, run

from sim.check.history import Operation
from sim.check.run.decision import decide
from sim.check.run.stalls import SAMPLE_US, Sample, Stalls
from sim.check.verdict import NotMade
from sim.drill.quorum import Quorum
from sim.drill.slow_quorum import check_progress_while_slow

S = 1_000_000
NODES = ["n1", "n2", "n3"]
LINKS = [f"{sender}>{receiver}" for sender in NODES for receiver in NODES if sender != receiver]
SLOW_DISKS = 'kind = "slow_disk", node = "all", delay_ms = 300'  # Raft may pause for 17.5 s
NARROW = 'kind = "rate", kbytes_per_s = 100'


def writes(begin_s, end_s, outcome, every_s=1):
    return [Operation("write", "c", second * S, (second + 2) * S, outcome) for second in range(begin_s, end_s, every_s)]


NOTHING = writes(0, 60, "unknown")


def results(tmp_path, history, fault=SLOW_DISKS, for_s=60, more="", dark=()):
    """Judge an invented run, whose one fault begins at once. `dark`: nodes that have no power."""
    plan = made(
        tmp_path, f'cluster.nodes = 3\nworkload.machine = "kv"\nfaults = [{{ at_s = 0, for_s = {for_s}, {fault} }}]\n{more}'
    )
    planned = plan.faults[0]
    record = {"number": 1, "label": "fault 1", "kind": planned.kind, "at_us": 0, "until_us": for_s * S, "bit": True}
    record |= {"pairs": [] if planned.node else LINKS, "nodes": planned.named_nodes(plan)}
    cuts = [{"at_us": 0, "nodes": dark}] if dark else []
    times = Quorum({"cuts": cuts, "faults": [record]}, plan).slow_times(60 * S)
    return list(check_progress_while_slow(history, times, plan))


@pytest.mark.parametrize(
    "how",
    [
        pytest.param({}, id="disks"),
        pytest.param({"fault": 'kind = "delay", delay_ms = 150'}, id="far links"),
        pytest.param({"fault": NARROW}, id="narrow links"),
        pytest.param({"fault": 'kind = "throttle", node = "all", share = 0.9'}, id="CPUs"),
        pytest.param({"fault": 'kind = "loss", share = 0.01'}, id="links that lose a few packets"),
        pytest.param({"dark": ["n3"]}, id="beside a dark domain"),
    ],
)
def test_a_slow_cluster_must_acknowledge_something(tmp_path, how):
    (check,) = results(tmp_path, NOTHING, **how)
    assert decide([check]).outcome == "failed"
    assert len(check.delays) > check.tolerated


@pytest.mark.parametrize(
    "how",
    [
        pytest.param({"for_s": 17}, id="too short for its slowness"),
        pytest.param({"fault": f"{SLOW_DISKS}, progress = false"}, id="exempt"),
        pytest.param({"fault": 'kind = "loss", share = 0.5'}, id="lossy"),
        pytest.param({"fault": 'kind = "slow_disk", node = "n1", delay_ms = 300'}, id="a quick quorum"),
        pytest.param({"dark": ["n2", "n3"]}, id="no quorum"),
        pytest.param({"more": "require.max_progress_ms = 90000"}, id="a stated limit"),
    ],
)
def test_other_times_are_not_judged_by_this_check(tmp_path, how):
    assert results(tmp_path, NOTHING, **how) == []


@pytest.mark.parametrize(
    ("history", "fault", "passes"),
    [
        pytest.param([*NOTHING, *writes(15, 60, "ok", every_s=15)], SLOW_DISKS, True, id="late and rare"),
        pytest.param([*NOTHING, *writes(0, 10, "ok")], SLOW_DISKS, False, id="only at first"),
        pytest.param([*NOTHING, *writes(0, 10, "ok")], NARROW, True, id="behind a growing queue"),
        pytest.param(writes(0, 60, "unknown", every_s=30), SLOW_DISKS, True, id="hardly any load"),
    ],
)
def test_a_pause_fails_unless_the_load_explains_it(tmp_path, history, fault, passes):
    [check] = results(tmp_path, history, fault)

    assert check.passed is passes


def test_clients_that_give_up_sooner_than_a_write_may_take_show_nothing(tmp_path):
    [result] = results(tmp_path, NOTHING, 'kind = "slow_disk", node = "all", delay_ms = 1000')

    assert isinstance(result, NotMade)
    assert result.why["code"] == "short_deadline"


def test_the_run_is_void_if_the_machine_stood_still(tmp_path):
    stalls = Stalls([Sample(SAMPLE_US), Sample(50 * S, harness_us=49 * S), Sample(60 * S)])

    assert decide(results(tmp_path, NOTHING), stalls=stalls).outcome == "void"


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
@pytest.mark.parametrize(("longest_ms", "failures"), [(0, ["progress_while_slow"]), (20_000, [])])
def test_raft_gets_through_slow_disks_only_if_its_time_outs_may_grow(tmp_path, longest_ms, failures):
    cluster = f"cluster = {{ nodes = 3, timing = {{ longest_ms = {longest_ms} }} }}"
    load = 'workload = { machine = "kv", clients = 2, per_s = 10 }'
    plan = made(tmp_path, f"{cluster}\n{load}\nfaults = [{{ at_s = 1, for_s = 22, {SLOW_DISKS} }}]")

    verdict = run(plan, tmp_path / "run")

    assert (failed(verdict), verdict["void"]) == (failures, False), explained(verdict)
    assert "progress_while_slow" in [check["name"] for check in verdict["checks"]]
