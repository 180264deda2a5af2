"""Runs drills on virtual time."""

from pathlib import Path
from typing import Any

from sim.drill import run as drill
from sim.scenario import scenario


def made(folder: Path, text: str) -> scenario.Scenario:
    """Write a scenario to a file, and load it."""
    path = folder / "made.toml"
    path.write_text(text, encoding="utf-8")
    return scenario.load(str(path))


def run(plan: scenario.Scenario, folder: Path, seed: int = 1, **how: Any) -> dict[str, Any]:
    """Run a scenario. Returns the verdict."""
    folder.mkdir(parents=True, exist_ok=True)
    return drill.run(plan, seed, folder, world="virtual", **how)


def failed(verdict: dict[str, Any]) -> list[str]:
    """Returns the names of the checks that failed."""
    return [check["name"] for check in verdict["checks"] if not check["passed"]]


def explained(verdict: dict[str, Any]) -> list[str]:
    """Returns why the run failed or is void (proves nothing). Empty if it passed."""
    bad = [f"{check['name']}: {check['detail']}" for check in verdict["checks"] if not check["passed"]]
    return [*bad, *verdict["void_reasons"]]


KV = """
[cluster]
nodes = {nodes}
domains = 3

[workload]
machine = "kv"
per_s = 200
"""
