"""A leader whose power supply gives warning hands over before the power fails, so writes hardly pause."""

import json
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
from virtual_drills import explained, run

from sim.check.verdict import PASSED, exit_code
from sim.scenario import scenario
from sim.workload.synthetic import synthetic

pytestmark = pytest.mark.simulation

LONGEST_PAUSE_US = 60_000
"""Half an election timeout. Without a handover, writes would pause for at least a whole one."""


@pytest.mark.slow
def test_writes_go_on_while_the_leader_hands_over_and_when_its_power_then_fails(tmp_path: Path) -> None:
    shipped = scenario.load("battery")
    require = replace(shipped.require, min_cuts=1)
    plan = replace(shipped, cuts=shipped.cuts[:1], seconds=8.0, require=require)
    verdict = run(plan, tmp_path, stream=synthetic(seed=1, events=8_000))
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert [cut["leader_domain"] for cut in verdict["cuts"]] == [False]
    history = [json.loads(line) for line in (tmp_path / "history.jsonl").read_text().splitlines()]
    acknowledged = sorted(item["return"] for item in history if item["op"] == "write" and item["outcome"] == "ok")
    for cut in verdict["cuts"]:
        begin, end = cut["at_us"] - cut["battery_us"], cut["restored_at_us"]
        times = [at for at in acknowledged if begin <= at <= end]
        assert max(after - before for before, after in pairwise(times)) < LONGEST_PAUSE_US
