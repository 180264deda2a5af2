"""Tests of alarms: each is raised in time and only when it should be, in Prometheus and in drills alike."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from node.io.monitoring import files as monitoring
from node.io.monitoring.alarms import ALARMS, BY_NAME, UP, Alarm, Watch, raised_by
from node.io.monitoring.metrics import Metrics, samples

SHIPPED = Path(__file__).parents[4] / "docs/monitoring"


def usage(**used: int) -> dict[str, Any]:
    """Return the field `usage` of a model whose three limits are 1,000."""
    counts = {"users": 0, "items": 0, "bytes": 0, **used}
    return {what: {"used": count, "limit": 1000, "makes_room": False, "expired": 0} for what, count in counts.items()}


CALM: dict[str, Any] = {
    "role": "leader", "leader": "n1", "term": 3, "age_us": 120_000, "silent": [], "missed": [], "spare": 1, "slow": [],
    "fresh_us": 1_000_000,
    "storage_stalled": False, "tier": "fresh",
    "quarantined": None, "disk_scarce": False, "certificates": {"own": 90, "authority": 900}, "on_battery": False,
    "match_index": {"n2": 5, "n3": 5}, "disk_free_bytes": 1 << 40, "commands_applied": 7, "uptime_us": 9_000_000,
    "rolled_back_from_index": 0, "conflict_index": 0, "surge_percent": 6, "usage": usage(users=799),
    "critical_domains": ["A"], "newly_critical_domains": [], "timeout_us": 120_000, "round_trip_us": 400, "slow_disks": False,
    "slow_links": False, "sync_us": 300, "behind": [], "replay_problem": None,
}  # fmt: skip
WRONG: dict[str, dict[str, Any]] = {
    "OnBattery": {"on_battery": True},
    "ClientsMissMember": {"missed": ["n2"]},
    "MemberSilent": {"silent": ["n2"]},
    "MemberSlow": {"slow": ["n2"]},
    "MemberBehind": {"behind": ["n2"]},
    "NoSpareMember": {"spare": 0},
    "NoSpareDomain": {"critical_domains": ["A", "B"], "newly_critical_domains": ["B"]},
    "NoLeader": {"leader": None, "role": "follower"},
    "StateGrowsOld": {"age_us": 800_000},
    "StateIsStale": {"tier": "stale", "age_us": None},
    "AllDisksSlow": {"slow_disks": True},
    "AllLinksSlow": {"slow_links": True},
    "TimeoutsTooShort": {"timing_advice": {"fresh_ms": 3500}},
    "DiskHangs": {"storage_stalled": True},
    "Diverged": {"quarantined": "digest differs"},
    "ReplayStopped": {"replay_problem": "entry 3 now leaves another state than before"},
    "SnapshotsDiffer": {"facts": {"snapshots_differ": "n1 | n2"}},
    "HandoverHangs": {"facts": {"handover_hangs": "it waits for n2"}},
    "DiskRolledBack": {"rolled_back_from_index": 9},
    "CommittedEntriesLost": {"conflict_index": 9},
    "DiskNearlyFull": {"disk_scarce": True},
    "ModelNearlyFull": {"usage": usage(users=800)},
    "ModelFull": {"usage": usage(users=990)},
    "ItemsSurge": {"surge_percent": 31},
    "CertificateEnds": {"certificates": {"own": 13, "authority": 900}},
}
"""Name of an alarm -> what must change in `CALM` to raise it."""
MILDER = {"ModelFull": "ModelNearlyFull"}
"""Name of an alarm -> the alarm that is always raised with it."""


def names(changes: list[tuple[Alarm, bool]]) -> list[tuple[str, bool]]:
    return [(alarm.name, raised) for alarm, raised in changes]


def test_a_calm_node_raises_nothing() -> None:
    watch = Watch()
    assert not [change for now in range(0, 10_000_000, 100_000) for change in watch.look("n1", CALM, now)]


@pytest.mark.parametrize("alarm", ALARMS, ids=lambda alarm: alarm.name)
def test_each_alarm_is_raised_when_its_cause_has_lasted_long_enough_and_cleared_when_the_cause_ends(alarm: Alarm) -> None:
    watch = Watch([other for other in ALARMS if other.name != MILDER.get(alarm.name)])
    status = None if alarm.metric == UP else {**CALM, **WRONG[alarm.name]}
    lasts = alarm.lasts_ms * 1000
    if lasts:
        assert not watch.look("n1", status, 0)
        assert not watch.look("n1", status, lasts - 1)
    assert names(watch.look("n1", status, lasts)) == [(alarm.name, True)]
    assert not watch.look("n1", status, lasts + 1)
    assert names(watch.look("n1", CALM, lasts + 2)) == [(alarm.name, False)]
    assert not watch.raised


def test_a_short_problem_raises_no_alarm_however_often_it_recurs() -> None:
    watch = Watch()
    leaderless = {**CALM, **WRONG["NoLeader"]}
    for now in range(0, 10_000_000, 400_000):
        assert not watch.look("n1", leaderless, now)
        assert not watch.look("n1", CALM, now + 300_000)


def test_a_slow_member_is_named_once_although_it_does_not_answer() -> None:
    report = {**CALM, "slow": ["n3"]}

    assert raised_by({"n1": report, "n2": report, "n3": None}) == {"MemberSlow": ["n3"], "NodeUnreachable": ["n3"]}


def test_a_member_is_not_named_at_once_because_another_has_long_been_slow() -> None:
    watch = Watch()

    watch.look("n1", {**CALM, "slow": ["n3"]}, 0)
    watch.look("n1", {**CALM, "slow": ["n2", "n3"]}, 60_000_000)

    assert list(watch.by_named_node()) == [("n3", "MemberSlow")]


FAR = {**CALM, "slow_links": True}
LEARNER = {**CALM, "slow_links": None}


@pytest.mark.parametrize(
    ("statuses", "reporters"),
    [
        pytest.param([FAR, CALM, CALM], None, id="one far node"),
        pytest.param([FAR, FAR, CALM, CALM], None, id="half of the nodes"),
        pytest.param([FAR, FAR, CALM], ["n1", "n2"], id="most nodes"),
        pytest.param([FAR, FAR, None, LEARNER, LEARNER], ["n1", "n2"], id="all that measure"),
    ],
)
def test_all_links_are_slow_only_if_most_nodes_find_that(statuses, reporters) -> None:
    raised = raised_by({f"n{number}": status for number, status in enumerate(statuses, 1)})

    assert raised.get("AllLinksSlow") == reporters


def test_the_state_grows_old_later_if_it_stays_fresh_for_longer() -> None:
    assert not raised_by({"n1": {**CALM, "age_us": 2_000_000, "fresh_us": 3_500_000}})


@pytest.mark.parametrize("what", ["users", "items", "bytes"])
def test_each_limit_of_the_model_raises_the_alarm(what: str) -> None:
    assert raised_by({"n1": {**CALM, "usage": usage(**{what: 800})}}) == {"ModelNearlyFull": ["n1"]}


def test_the_shipped_files_are_up_to_date_with_the_alarms(tmp_path: Path) -> None:
    monitoring.write(tmp_path)
    for name in (monitoring.RULES, monitoring.DASHBOARD):
        assert (tmp_path / name).read_text() == (SHIPPED / name).read_text(), "run `python -m node.io.monitoring docs/monitoring`"


def test_every_metric_of_rules_and_dashboard_is_one_that_a_node_shows() -> None:
    metrics = Metrics("n1", "c")
    members = {key: ["n2"] for key in ("silent", "slow", "behind", "missed")}
    metrics.update({**CALM, **members, "timing_advice": {}, "facts": {"snapshots_differ": None, "handover_hangs": None}})
    metrics.fsync(0.001)
    metrics.query("client", "any", "ok", 0.001)
    shown = set(re.findall(r"^(ridethrough_\w+)", metrics.render().decode(), re.MULTILINE))
    text = (SHIPPED / monitoring.RULES).read_text() + (SHIPPED / monitoring.DASHBOARD).read_text()
    wanted = set(re.findall(r"ridethrough_\w+", text))
    assert len(wanted) > 12
    assert wanted <= shown


needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="promtool comes with Debian's package prometheus")


def promtool_passes(tests: list[dict[str, Any]], folder: Path) -> None:
    file = folder / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(SHIPPED / monitoring.RULES)], "evaluation_interval": "5s", "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", str(file)], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
@needs_promtool
def test_prometheus_names_a_slow_member_once_and_not_the_nodes_that_report_it(tmp_path: Path) -> None:
    series = [
        {"series": f'ridethrough_server_{metric}{{instance="{node}"{label}}}', "values": "1x8"}
        for node in ("n1", "n2")
        for metric, label in (("slow_members", ""), ("member_slow", ',member="n3"'))
    ]
    expected = 'ALERTS{alertname="MemberSlow",alertstate="firing",member="n3",severity="ticket"}'

    check = {"expr": "ALERTS", "eval_time": "30s", "exp_samples": [{"labels": expected, "value": 1}]}
    promtool_passes([{"interval": "5s", "input_series": series, "promql_expr_test": [check]}], tmp_path)


@pytest.mark.slow
@needs_promtool
@pytest.mark.parametrize(("slow", "reporters"), [((1, 0, 0), ()), ((1, 1, 0), ("n1", "n2"))])
def test_prometheus_calls_all_links_slow_if_most_nodes_do_and_names_the_time_out(tmp_path: Path, slow, reporters) -> None:
    series = [
        {"series": f'ridethrough_{metric}{{instance="n{number}"}}', "values": f"{value}x8"}
        for number, is_slow in enumerate(slow, 1)
        for metric, value in (("network_quorum_slow", is_slow), ("server_leader_timeout_seconds", 2.5))
    ]
    alarm = BY_NAME["AllLinksSlow"]
    texts = {"summary": f"{alarm.means} The time-out for a leader is 2.5s.", "description": alarm.todo}
    alerts = [{"exp_labels": {"instance": node, "severity": "ticket"}, "exp_annotations": texts} for node in reporters]

    check = {"eval_time": "30s", "alertname": alarm.name, "exp_alerts": alerts}
    promtool_passes([{"interval": "5s", "input_series": series, "alert_rule_test": [check]}], tmp_path)


@pytest.mark.slow
@needs_promtool
def test_prometheus_raises_the_same_alarms_from_the_same_metrics(tmp_path: Path) -> None:
    """For each alarm, give Prometheus the metrics of a node with that problem. After two minutes this alarm must fire, and no
    other."""
    tests = []
    for alarm in ALARMS:
        status = None if alarm.metric == UP else {**CALM, **WRONG[alarm.name]}
        values = samples(status) if status is not None else {}
        values[UP] = [float(status is not None)]
        series = [
            {"series": f'{name}{{job="{monitoring.JOB}",number="{place}"}}', "values": f"{value:g}x8"}
            for name, found in values.items()
            for place, value in enumerate(found)
        ]
        quiet = [other.name for other in ALARMS if other.name not in (alarm.name, MILDER.get(alarm.name))]
        expected = [{"eval_time": "2m", "alertname": name, "exp_alerts": []} for name in quiet]
        query = {"expr": f'count(ALERTS{{alertstate="firing",alertname="{alarm.name}"}})', "eval_time": "2m"}
        tests.append(
            {
                "interval": "15s",
                "input_series": series,
                "alert_rule_test": expected,
                "promql_expr_test": [{**query, "exp_samples": [{"labels": "{}", "value": 1}]}],
            }
        )
    promtool_passes(tests, tmp_path)


@pytest.mark.slow
@needs_promtool
@pytest.mark.parametrize(
    ("happens", "shown", "alert"),
    [
        pytest.param(lambda metrics: metrics.fsync(0.6), [{}], "DiskHangs", id="a write hangs"),
        pytest.param(lambda metrics: metrics.fsync(0.6), [{"sync_us": 600_000}], None, id="all disks are as slow"),
        pytest.param(lambda metrics: metrics.fsync(0.3), [{}], None, id="a write is slow"),
        pytest.param(lambda metrics: metrics.event("diverged", {"node": "n1"}), [{}], "Diverged", id="the node diverges"),
        pytest.param(lambda metrics: metrics.event("diverged", {"node": "n2"}), [{}], None, id="another node diverges"),
        pytest.param(None, [{"uptime_us": 5}], "NodeUnreachable", id="a restart"),
        pytest.param(None, [None, {}], "NodeUnreachable", id="the replica does not answer"),
        pytest.param(None, [{"on_battery": True}, {}], "OnBattery", id="one scrape on battery"),
        pytest.param(None, [{"term": term} for term in (4, 5, 6)], None, id="three elections"),
        pytest.param(None, [{"term": term} for term in (4, 5, 6, 7)], "LeaderChangesOften", id="four elections"),
        pytest.param(None, [{"term": term, "role": "replica"} for term in range(4, 9)], None, id="rounds of BFT"),
    ],
)
def test_prometheus_reports_what_was_over_at_once_for_long_enough(happens, shown, alert, tmp_path: Path) -> None:
    """Something `happens` between two scrapes, and the next ones see the changes of the status in `shown`, of which the last
    stays. 40 s later, when Alertmanager has notified, the alert must still fire. In the end, none does."""
    metrics = Metrics("n1", "c", process=False)
    role = shown[-1].get("role", "leader")
    scrapes = []
    for number in range(90):
        metrics.fsync(0.001)
        if number == 4 and happens:
            happens(metrics)
        change = {} if number < 4 else shown[min(number - 4, len(shown) - 1)]
        metrics.update({} if change is None else {**CALM, "role": role, **change})
        lines = [line.rsplit(" ", 1) for line in metrics.render().decode().splitlines() if not line.startswith("#")]
        scrapes.append({"up": "1", **dict(lines)})
    series = []
    for name in scrapes[0]:
        metric, _, labels = name.rstrip("}").partition("{")
        values = " ".join(scrape.get(name, "stale") for scrape in scrapes)
        series.append({"series": f'{metric}{{job="{monitoring.JOB}",instance="n1",{labels}}}', "values": values})
    firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
    checks = [
        {"expr": firing, "eval_time": at, "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1}] if name else []}
        for at, name in (("15s", None), ("60s", alert), ("440s", None))
    ]
    promtool_passes([{"interval": "5s", "input_series": series, "promql_expr_test": checks}], tmp_path)
