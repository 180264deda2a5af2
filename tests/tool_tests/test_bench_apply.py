"""Tests of the benchmark `apply`, which measures how fast the ranking model applies commands."""

import pytest
from work import counting_lines

from tests.tools.benchmarks.apply import measure_apply, run


@pytest.mark.medium
def test_the_rates_match_the_duration_and_the_digest_does_not_depend_on_the_grouping() -> None:
    one = measure_apply(2000, 4)
    other = measure_apply(2000, 64, group=3)
    assert one.digest == other.digest
    assert one.digest != measure_apply(2000, 4, seed=2).digest
    assert one.digest != measure_apply(2000, 4, model=1).digest
    assert one.interactions_per_second == pytest.approx(2000 / one.seconds)
    assert one.commands_per_second == pytest.approx(500 / one.seconds)
    assert one.items == 9066


@pytest.mark.medium
def test_the_measured_time_is_that_of_the_compiled_loops(monkeypatch: pytest.MonkeyPatch) -> None:
    measure_apply(100, 4)  # loads the loops
    with counting_lines() as lines:
        monkeypatch.setattr(
            "tests.tools.benchmarks.apply.perf_counter_ns", lambda: 100 * lines.count
        )  # a line of Python takes 100 ns
        figures = measure_apply(400, 4)
    assert figures.interactions_per_second > 10_000


def test_the_result_contains_the_machine_and_the_versions() -> None:
    figures = run(500, (50,))
    assert {"cpu", "system", "python", "numpy", "numba"} <= set(figures["environment"])
    assert [row["batch"] for row in figures["apply"]] == [50]


def test_an_invalid_batch_size_is_refused() -> None:
    with pytest.raises(ValueError, match="batch 1 to 256"):
        measure_apply(100, 257)
