"""Generates Prometheus alerting rules from the list of alarms (`node.io.monitoring.alarms`), and a Grafana dashboard.

`python -m node.io.monitoring FOLDER` writes both files to a folder. The shipped ones are in docs/monitoring."""

import json
from pathlib import Path
from typing import Any, Final

from node.io.durable_file import new_files
from node.io.monitoring.alarms import ALARMS, UP, Alarm
from node.io.monitoring.metrics import BY_MEMBER, FSYNC_BUCKETS, PREFIX
from node.replica.status import LIMIT_NAMES

JOB: Final = "ridethrough"
RULES: Final = "alerts.yml"
DASHBOARD: Final = "dashboard.json"

INTERVAL: Final = "1s"
"""How often Prometheus evaluates the rules. Its default is a minute."""
KEEP: Final = "1m"
"""How long an alert stays after its condition has ended. By default, Alertmanager waits 30 s before it notifies, and drops an
alert that has ended by then."""

_UP: Final = f'{UP}{{job="{JOB}"}}'
_REPORTER_LABELS: Final = "instance, pod, node, domain"
"""The usual labels of a scraped node. An alert about another member must not have them."""
_NAME_MEMBER: Final = "{{ with $labels.member }} The member is {{ . }}.{{ end }}"
_NAME_LIMIT: Final = " The limit is {{ $labels.limit }}."
_TIMEOUT: Final = f"{PREFIX}_server_leader_timeout_seconds"
_NAME_TIMEOUT: Final = " The time-out for a leader is {{ $value | humanizeDuration }}."
_FSYNC: Final = f"{PREFIX}_disk_wal_fsync_duration_seconds"
_SLOW_FSYNC_S: Final = min(bound for bound in FSYNC_BUCKETS if bound >= 0.5)
_TRACES: Final = {
    # A node whose replica hangs serves /metrics without the status. A quick restart only shows in the uptime.
    "NodeUnreachable": (
        f"{_UP} unless {PREFIX}_server_has_leader",
        f"resets({PREFIX}_server_uptime_seconds[1m]) > 0",
    ),
    # A long fsync does not single a disk out if those of a quorum were slow at the time.
    "DiskHangs": (
        f'increase(({_FSYNC}_count - ignoring (le) {_FSYNC}_bucket{{le="{_SLOW_FSYNC_S}"}})[1m:{INTERVAL}]) > 0'
        f" unless max_over_time({PREFIX}_disk_quorum_sync_seconds[1m]) > {_SLOW_FSYNC_S / 2}",
    ),
    # A node can repair its state within a second.
    "Diverged": (f"increase({PREFIX}_server_own_divergences_total[1m]) > 0",),
}  # fmt: skip
"""Name of an alarm -> further conditions that raise it in Prometheus, whose scrapes can miss the alarm's own condition."""

LEADER_CHANGES: Final = Alarm(
    name="LeaderChangesOften",
    metric="server_leader_changes_seen_total",
    comparison=">",
    bound=3,
    lasts_ms=0,
    urgent=False,
    means="The leader has changed at least four times in five minutes. Writes pause at each change.",
    todo="Look for a node that restarts, an overloaded node or a faulty network.",
)
"""Only in Prometheus, because it needs a history. Most elections are too short for `NoLeader`, however often they recur."""
# With BFT, the leader changes all the time, and no node has the role of a leader.
_LEADER_CHANGES: Final = (
    f"changes({LEADER_CHANGES.full_metric}[5m]) > {LEADER_CHANGES.bound:g} and max_over_time({PREFIX}_server_is_leader[5m]) > 0"
)

_COLUMNS, _WIDTH, _HEIGHT = 3, 8, 8  # panels in a row, and the size of a panel in grid units

# (title, unit, [(expression, legend)])
_PANELS: Final = (
    ("Reachable nodes", "none", [(_UP, "{{instance}}")]),
    ("Leader", "none", [(f"{PREFIX}_server_is_leader", "{{instance}}")]),
    ("Members that may fail before writes stop", "none", [(f"{PREFIX}_server_spare_members", "{{instance}}")]),
    ("Silent members", "none", [(f"{PREFIX}_server_silent_members", "{{instance}}")]),
    ("Power domains whose loss would stop writes", "none", [(f"{PREFIX}_server_critical_domains", "{{instance}}")]),
    ("Commands applied per second", "ops", [(f"rate({PREFIX}_server_commands_applied_total[1m])", "{{instance}}")]),
    (
        "Queries per second, by outcome", "ops",
        [(f"sum by (outcome) (rate({PREFIX}_queries_total[1m]))", "{{outcome}}")],
    ),
    (
        "Query latency, 99th percentile", "s",
        [(f"histogram_quantile(0.99, sum by (le) (rate({PREFIX}_query_seconds_bucket[1m])))", "all nodes")],
    ),
    ("Age of the state", "s", [(f"{PREFIX}_server_state_age_seconds", "{{instance}}")]),
    (
        "fsync duration, 99th percentile", "s",
        [
            (
                f"histogram_quantile(0.99, sum by (le, instance) (rate({PREFIX}_disk_wal_fsync_duration_seconds_bucket[1m])))",
                "{{instance}}",
            )
        ],
    ),
    ("Time-out for a leader", "s", [(_TIMEOUT, "{{instance}}")]),
    ("Round trip to a quorum", "s", [(f"{PREFIX}_network_quorum_round_trip_seconds", "{{instance}}")]),
    ("Free disk space", "bytes", [(f"{PREFIX}_disk_free_bytes", "{{instance}}")]),
    (
        "Share of the model's limits that is used", "percentunit",
        [(f"max({PREFIX}_model_{what} / {PREFIX}_model_max_{what})", what) for what in LIMIT_NAMES],
    ),
)  # fmt: skip


def expression(alarm: Alarm) -> str:
    """Returns an alarm's condition as a Prometheus expression."""
    if alarm is LEADER_CHANGES:
        return _LEADER_CHANGES
    own = f"{_UP if alarm.metric == UP else alarm.full_metric} {alarm.comparison} {alarm.bound:g}"
    if alarm.is_of_whole_cluster:
        most_agree = f"avg without ({_REPORTER_LABELS}) ({alarm.full_metric}) > 0.5"
        return f"{_TIMEOUT} and {own} and ignoring ({_REPORTER_LABELS}) {most_agree}"  # the alert's value is the time-out
    if alarm.members:
        each = f"{PREFIX}_{BY_MEMBER[alarm.members][0]}"
        return f"max without ({_REPORTER_LABELS}) ({each})" if alarm.blames_members else each
    return " or ".join([own, *(f"({trace})" for trace in _TRACES.get(alarm.name, ()))])


def rules() -> str:
    """Returns the alarms as a Prometheus file of alerting rules. Texts are written as JSON strings, which are valid YAML."""
    lines = ["# Generated by `python -m node.io.monitoring` from node/io/monitoring/alarms.py.", "groups:"]
    lines += [f"  - name: {JOB}", f"    interval: {INTERVAL}", "    rules:"]
    for alarm in (*ALARMS, LEADER_CHANGES):
        summary = alarm.means + (_NAME_MEMBER if alarm.members else "") + (_NAME_LIMIT if alarm.is_about_limits else "")
        if alarm.is_of_whole_cluster:
            summary += _NAME_TIMEOUT
        lines += [
            f"      - alert: {alarm.name}",
            f"        expr: {json.dumps(expression(alarm))}",
            f"        for: {alarm.lasts_ms}ms",
            f"        keep_firing_for: {KEEP}",
            "        labels:",
            f"          severity: {'page' if alarm.urgent else 'ticket'}",
            "        annotations:",
            f"          summary: {json.dumps(summary)}",
            f"          description: {json.dumps(alarm.todo)}",
        ]
    return "\n".join(lines) + "\n"


def dashboard() -> dict[str, Any]:
    """Returns a Grafana dashboard: firing alarms on top, then graphs of the nodes' metrics."""
    source = {"type": "prometheus", "uid": "${source}"}
    panels: list[dict[str, Any]] = [
        {
            "id": 1,
            "title": "Alarms",
            "type": "table",
            "datasource": source,
            "gridPos": {"x": 0, "y": 0, "w": _COLUMNS * _WIDTH, "h": _HEIGHT // 2},
            "targets": [{"refId": "A", "expr": 'ALERTS{alertstate="firing"}', "instant": True, "format": "table"}],
        }
    ]
    for position, (title, unit, targets) in enumerate(_PANELS):
        panels.append(
            {
                "id": position + 2,
                "title": title,
                "type": "timeseries",
                "datasource": source,
                "gridPos": {
                    "x": position % _COLUMNS * _WIDTH,
                    "y": _HEIGHT // 2 + position // _COLUMNS * _HEIGHT,
                    "w": _WIDTH,
                    "h": _HEIGHT,
                },
                "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
                "targets": [
                    {"refId": chr(ord("A") + number), "expr": text, "legendFormat": legend}
                    for number, (text, legend) in enumerate(targets)
                ],
            }
        )
    source_choice = {"name": "source", "type": "datasource", "query": "prometheus", "label": "Prometheus"}
    return {
        "title": "Ridethrough",
        "uid": "ridethrough",
        "schemaVersion": 39,
        "refresh": "5s",
        "time": {"from": "now-15m", "to": "now"},
        "templating": {"list": [source_choice]},
        "panels": panels,
    }


def write(folder: Path) -> None:
    """Write the rules and the dashboard to `folder`. Raises OSError."""
    with new_files(folder, mode=0o777) as unfinished:  # Prometheus and Grafana have accounts of their own
        (unfinished / RULES).write_text(rules(), encoding="utf-8")
        (unfinished / DASHBOARD).write_text(json.dumps(dashboard(), indent=1) + "\n", encoding="utf-8")
