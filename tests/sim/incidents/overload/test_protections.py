"""Tests that each protection against overload helps by itself: without it, fewer users are served in the example scenario."""

from pathlib import Path

import pytest

from sim.drill import run as drill
from sim.scenario import scenario
from sim.workload.synthetic import synthetic

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[4] / "docs/examples/overload.toml"


def share(folder: Path, off: str, popular: bool) -> float:
    """Returns the share of requests that are answered in time."""
    text = EXAMPLE.read_text(encoding="utf-8").replace("popular = false", f"popular = {str(popular).lower()}")
    if off:
        assert f"{off} = true" in text
        text = text.replace(f"{off} = true", f"{off} = false")
    folder.mkdir()
    (folder / "plan.toml").write_text(text, encoding="utf-8")
    plan = scenario.load(str(folder / "plan.toml"))
    verdict = drill.run(plan, 1, folder, world="virtual", stream=synthetic(seed=1, events=7_000))
    assert verdict["passed"], verdict["void_reasons"]
    found: float = verdict["goodput"]["share"]
    return found


@pytest.mark.parametrize(
    ("popular", "protections"), [(False, {"refuse_late": 0.2, "retry_budget": 0.02}), (True, {"cheaper": 0.1})]
)
def test_without_any_one_of_the_protections_fewer_users_are_served(
    tmp_path: Path, popular: bool, protections: dict[str, float]
) -> None:
    whole = share(tmp_path / "whole", "", popular)
    for name, worth in protections.items():
        assert share(tmp_path / name, name, popular) < whole - worth, name
