"""Checks the [timing] and [storage] of a scenario before its nodes start, by the rules of the nodes themselves."""

from typing import Any

from consensus.raft import Timing as RaftTiming
from node.io.config.config import RAFT, Storage, Timing
from node.io.config.file import commit_domain_problems, timing_problems
from sim.scenario.scenario import Scenario, ScenarioError
from sim.virtual.drills.scenario_plan import plan_of


def check_settings(scenario: Scenario, where: str, *, virtual: bool) -> list[str]:
    """Raise ScenarioError if the nodes cannot run with the scenario's settings. A simulation can run with some settings that a
    real node refuses; for those, this returns warnings."""
    shape = scenario.cluster
    storage: dict[str, Any] = shape.storage
    of_timing = timing_problems(Timing(**shape.timing))
    of_storage = commit_domain_problems(Storage(**storage).commit_domains, shape.protocol, shape.domain_of.values())
    problems = [*of_timing, *of_storage]
    if virtual:
        try:
            plan = plan_of(scenario, 1, shape.domain_of)
            if shape.protocol == RAFT:
                RaftTiming(**plan.timing)
        except ScenarioError as error:
            raise ScenarioError(f"{where}: {error}") from None
        except ValueError as error:
            problems = problems or [str(error)]  # the node's text is better, because it names the keys
        else:
            if not (of_storage and shape.protocol == RAFT):  # Raft would never commit a write
                return [f"only a simulation runs with this, and real nodes refuse it: {problem}" for problem in problems]
    if problems:
        raise ScenarioError(f"{where}: [cluster] {'; '.join(problems)}")
    return []
