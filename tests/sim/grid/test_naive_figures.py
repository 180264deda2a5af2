"""Computes the figures of random drills a second time, in the most obvious way, from the raw files of each run."""

import csv
import json
import math
import random
import statistics

import numpy as np
import pytest

from sim.check.records import nodes_of
from sim.grid.run import run_grid
from sim.report.run_tables import export

pytestmark = [pytest.mark.medium, pytest.mark.simulation]

STEP_US = 250
"""Shares of time are counted on a raster with this step."""


def random_scenario(seed):
    """Returns a short scenario. Its cuts and faults overlap and often leave no quorum, and its deadlines are short."""
    rng = random.Random(seed)
    protocol, nodes = rng.choice([("raft", 3), ("raft", 3), ("raft", 5), ("bft", 4)])
    deadline_s = rng.choice([0.3, 1, 5])
    scenario = {"seconds": 7, "evaluate_last": 10, "cluster": {"protocol": protocol, "nodes": nodes, "domains": 3}}
    if seed % 3:
        load = {"clients": rng.choice([1, 3]), "per_s": rng.choice([2, 20]), "read": rng.choice([0, 0.5]), "patience_ms": 400}
        scenario["workload"] = {"machine": "kv", "deadline_s": deadline_s, **load}
    else:
        scenario["writes"] = {"per_s": rng.choice([3, 20]), "batch": 1, "deadline_s": deadline_s}
        scenario["rank"] = {"per_s": 15, "patience_ms": 400, "retries": rng.choice([0, 2])}

    def times(count):
        return sorted(round(rng.uniform(1, 4), 2) for _ in range(count))

    domains = rng.sample("ABC", rng.randint(0, 2))
    scenario["cuts"] = [
        {"at_s": at_s, "dark_s": rng.choice([0.5, 2]), "domain": domain, "after_recovery": False}
        for at_s, domain in zip(times(len(domains)), domains, strict=True)
    ]
    victims = rng.sample(["n1", "n2", "n3"], rng.randint(1, 2))
    scenario["faults"] = [
        {"at_s": at_s, "for_s": rng.choice([0.5, 2]), "kind": rng.choice(["pause", "kill"]), "node": node}
        for at_s, node in zip(times(len(victims)), victims, strict=True)
    ]
    return scenario


class Raw:
    """The files of a run, read without the product's help."""

    def __init__(self, folder, scenario):
        self.facts = json.loads((folder / "run.json").read_text())
        self.verdict = json.loads((folder / "verdict.json").read_text())
        self.begin, self.end = self.facts["load_begin_us"], self.facts["load_end_us"]
        rows = map(json.loads, (folder / "history.jsonl").read_text().splitlines())
        self.all = sorted((row for row in rows if row.get("op") in ("write", "query")), key=lambda row: row["invoke"])
        self.operations = [row for row in self.all if row["invoke"] >= self.begin]
        self.clients = scenario.get("workload", {}).get("clients")
        deadline_us = (scenario.get("workload") or scenario["writes"])["deadline_s"] * 1e6
        for row in self.operations:
            later = [one["invoke"] for one in self.operations if one["client"] == row["client"] and one["invoke"] > row["invoke"]]
            row["end"] = row["return"] or min([row["invoke"] + deadline_us, *(later if self.clients else [])])
            row["ms"] = (row["end"] - row["invoke"]) / 1000
            row["in time"] = row["outcome"] == "ok" and row["ms"] <= (500 if row["op"] == "write" else 400)
        self.acks = [row["return"] for row in self.operations if row["op"] == "write" and row["outcome"] == "ok"]

    def sent(self, op, begin=0, end=math.inf):
        return [row for row in self.operations if row["op"] == op and begin <= row["invoke"] < end]

    def availability(self, op, begin, end):
        times = np.arange(begin, end, STEP_US)
        served, waiting = np.full(len(times), np.nan), np.zeros(len(times))
        for row in self.sent(op):
            served[times >= row["invoke"]] = row["in time"]
        for row in self.operations:
            waiting += (row["invoke"] <= times) & (times < row["end"]) & (not row["in time"])
        served *= 1 - waiting / self.clients if self.clients else 1
        return None if np.isnan(served).all() else np.nanmean(served)

    def outage_ms(self, begin, end):
        """The longest time without an acknowledgement that has a waiting write at both of its ends."""
        waits = [(max(row["invoke"], begin), min(row["end"], end)) for row in self.sent("write")]
        longest = 0
        for first in [at for at, _ in waits] + [ack for ack in self.acks if any(at <= ack < until for at, until in waits)]:
            stop = min([end, *(ack for ack in self.acks if ack > first)])
            if any(at <= first < until for at, until in waits):
                longest = max(longest, max(min(until, stop) for at, until in waits if at < stop) - first)
        return longest / 1000

    def spans(self):
        """Returns event -> (begin, end, the nodes that were down)."""
        cuts = {f"cut {n}": (cut["at_us"], cut["restored_at_us"], cut["nodes"]) for n, cut in enumerate(self.facts["cuts"], 1)}
        faults = {one["label"]: (one["at_us"], one["until_us"], nodes_of(one)) for one in self.facts["faults"]}
        return cuts | faults

    def span(self, event, phase):
        if event == "load":
            return self.begin, self.end
        begin, end, _ = self.spans()[event]
        changes = [self.begin, self.end, *(at for span in self.spans().values() for at in span[:2])]
        before, after = max(at for at in changes if at < begin), min([at for at in changes if at > end] or [end])
        edges = {"before": (before, begin), "during": (begin, end), "after": (end, after)}[phase]
        return [min(edge, self.end) for edge in edges]


def percentile(rows, share):
    values = sorted(row["ms"] for row in rows if row["outcome"] == "ok")
    return values[math.ceil(share * len(values)) - 1] if values else None


def share_of(rows, is_counted):
    return sum(map(is_counted, rows)) / len(rows) if rows else None


def close(expected, within=1e-3):
    return {name: value if value is None else pytest.approx(value, abs=within) for name, value in expected.items()}


@pytest.fixture(scope="module", params=range(6))
def played(request, tmp_path_factory):
    scenario = random_scenario(request.param)
    out = tmp_path_factory.mktemp("naive") / "grid"
    grid = run_grid(scenario, {"seconds": [7]}, seeds=[request.param + 1, request.param + 1001], jobs=1, out=out)
    assert "error" not in {run.verdict for run in grid.runs}
    return scenario, grid, {run.seed: Raw(run.folder, scenario) for run in grid.runs}


def test_the_rows_of_a_grid(played):
    _, grid, raws = played
    for row in (row for row in grid.rows if row["duration_s"]):
        raw = raws[row["seed"]]
        begin, end = raw.span(row["event"], row["phase"])
        writes, reads = raw.sent("write", begin, end), raw.sent("query", begin, end)
        expected = {
            "duration_s": (end - begin) / 1e6,
            "writes": len(writes),
            "reads": len(reads),
            "fresh_share": share_of([one for one in reads if one["outcome"] == "ok"], lambda one: one["tier"] == "fresh"),
            "goodput_per_s": sum(begin <= ack < end for ack in raw.acks) / (end - begin) * 1e6,
            "writes_acknowledged_share": share_of(writes, lambda one: one["outcome"] == "ok"),
            "write_p50_ms": percentile(writes, 0.5),
            "write_p99_ms": percentile(writes, 0.99),
            "write_outage_ms": raw.outage_ms(begin, end),
            "reads_in_time_share": share_of(reads, lambda one: one["in time"]),
            "read_p50_ms": percentile(reads, 0.5),
            "read_p99_ms": percentile(reads, 0.99),
        }
        assert {name: row[name] for name in expected} == close(expected), row

        shares = {"write_availability": raw.availability("write", begin, end)}
        shares["read_availability"] = raw.availability("query", begin, end)
        assert {name: row[name] for name in shares} == close(shares, within=0.002 + 4 * STEP_US / (end - begin)), row

        given_up = set()
        for kind, rows in (("write", writes), ("read", reads)):
            ordered = sorted(rows, key=lambda one: one["outcome"] != "ok")
            ranks = {f"{kind}_p{percent}_ms": math.ceil(percent * len(rows) / 100) - 1 for percent in (50, 99) if rows}
            given_up |= {name for name, rank in ranks.items() if ordered[rank]["outcome"] != "ok"}
        assert set(row["at_deadline"].split(";")) - {""} == given_up


def test_a_run_is_beyond_the_promise_if_too_few_nodes_ran_at_some_time(played):
    scenario, grid, raws = played
    for run in grid.runs:
        spans = raws[run.seed].spans().values()
        most_down = max(len({node for begin, end, down in spans for node in down if begin <= at < end}) for at, _, _ in spans)
        assert bool(run.beyond_promise) == (most_down > {3: 1, 4: 1, 5: 2}[scenario["cluster"]["nodes"]])


def test_the_summary_of_a_grid(played):
    _, grid, _ = played
    for mean in grid.summary:
        rows = [row for row in grid.rows if (row["event"], row["phase"]) == (mean["event"], mean["phase"])]
        values = [row[mean["figure"]] for row in rows if row["verdict"] == "passed" and row[mean["figure"]] is not None]
        expected = {"runs": len(values), "mean": statistics.mean(values) if values else None, "low": None, "high": None}
        if len(values) == 2:
            half = 12.706 * abs(values[0] - values[1]) / 2
            highest = 1 if mean["figure"].endswith(("share", "availability")) else math.inf
            expected |= {"low": max(0, expected["mean"] - half), "high": min(highest, expected["mean"] + half)}
        assert {name: mean[name] for name in expected} == close(expected), mean
        assert mean["beyond_promise"] == sum(bool(run.beyond_promise) for run in grid.runs)


def test_the_exported_figures_of_a_drill(played, tmp_path):
    _, grid, raws = played
    for run in grid.runs:
        raw = raws[run.seed]
        export(run.folder, tmp_path / str(run.seed), ["csv"])
        with (tmp_path / str(run.seed) / "run.csv").open() as file:
            (row,) = csv.DictReader(file)

        writes, reads = raw.sent("write", raw.begin, raw.end + 1), raw.sent("query")
        whole_seconds = raw.sent("query", raw.begin, raw.end - (raw.end - raw.begin) % 1_000_000)
        expected = {
            "acked_updates": sum(one["op"] == "write" and one["outcome"] == "ok" for one in raw.all),
            "write_p50_ms": percentile(writes, 0.5),
            "write_p99_ms": percentile(writes, 0.99),
            "write_max_ms": percentile(writes, 1),
            "requests": len(reads),
            "requests_failed_share": share_of(reads, lambda one: one.get("source") != "model" or one["ms"] > 500),
            "in_time_share": share_of(whole_seconds, lambda one: one["in time"]),
            "fresh_share": share_of(reads, lambda one: one.get("tier") == "fresh"),
            "stale_share": share_of(reads, lambda one: one.get("tier") == "stale"),
            "request_p50_ms": percentile(reads, 0.5),
            "request_p99_ms": percentile(reads, 0.99),
            "write_availability": raw.availability("write", raw.begin, raw.end),
            "read_availability": raw.availability("query", raw.begin, raw.end),
        }
        assert {name: float(row[name]) if row[name] else None for name in expected} == close(expected, within=0.002)
        acknowledged = sum(one["outcome"] == "ok" for one in writes)
        assert float(row["writes_per_s"]) == pytest.approx(acknowledged / (raw.end - raw.begin) * 1e6, abs=0.051)


def test_the_outage_of_a_cut_is_a_real_gap_and_none_that_began_in_the_dark_is_longer(played):
    _, _, raws = played
    for raw in raws.values():
        begins = [*(cut["at_us"] for cut in raw.facts["cuts"]), math.inf]
        for number, (cut, outage) in enumerate(zip(raw.facts["cuts"], raw.verdict["write_outages"], strict=True)):
            assert not any(outage["begin_us"] < ack < outage["end_us"] for ack in raw.acks)
            assert outage["gap_us"] == outage["end_us"] - outage["begin_us"] >= 0
            until = min(cut["restored_at_us"], begins[number + 1]) - 50_000
            for first in (at for at in (cut["at_us"], *raw.acks) if cut["at_us"] <= at < until):
                assert min((ack for ack in raw.acks if ack > first), default=first) - first <= outage["gap_us"]
