"""Tests of the benchmark `size`."""

from pathlib import Path

import pytest

from sim.bench.size import measure, rows


def test_every_user_and_every_item_occurs() -> None:
    users, items, _ = zip(*(row for chunk in rows(5000, 70, 9000, seed=1) for row in chunk), strict=True)
    assert (len(users), set(users), set(items)) == (9000, set(range(5000)), set(range(70)))


@pytest.mark.process
def test_a_cluster_is_measured_in_every_step(tmp_path: Path) -> None:
    size = measure(3000, 1000, 3000, 0.5, tmp_path, lambda _: None)
    assert (size.users, size.items) == (3000, 1000)
    assert 1e6 < size.state_bytes < size.peak_bytes
    assert [phase.name for phase in size.phases] == ["import", "writes only", "publish", "replace", "all"]
    assert 0 < size.phases[-1].p50_ms <= size.phases[-1].p99_ms
