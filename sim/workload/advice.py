"""Looks for settings with which the model ranks better than by default, for data on which a baseline is ahead."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from node.admin.interactions.steps import Step, unwatched
from node.ranking import ModelSettings
from node.ranking.settings import FIXED, MODEL, RULES, STEADY_FORGETTING
from sim.workload.evaluation import Estimate, Evaluation, Trial, Verdict
from sim.workload.quality import model

KNOWN_TO_HELP: Final[tuple[dict[str, int], ...]] = (
    # For items that are out of date before they have had enough interactions to get good neighbours.
    {"neighbour_weight": 0},
    # For a mix of short-lived and lasting items: popularity is more recent, and the neighbours count for less.
    {"half_life": 300, "neighbour_weight": 150},
    # For a shop in which one hit follows another, so that the model forgets what it knows of lasting products.
    {"forgetting": 0},
)
"""Changes to the default settings. Each takes as long to try as the default model, so the table must stay short."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Candidate:
    """Settings that were tried, and how they did."""

    name: str
    changes: dict[str, int]
    """The settings that differ from those of the default model."""
    ndcg_at_10: Estimate
    ndcg_minus_default: Estimate
    ndcg_minus_best_baseline: Estimate
    verdict: Verdict


def spelled(settings: Mapping[str, int], separator: str = ",") -> str:
    """Return settings as the command line takes them."""
    return separator.join(f"{name}={value}" for name, value in settings.items())


def is_needed(evaluation: Evaluation) -> bool:
    """Return whether a baseline is ahead of the first model, and the data is enough to tell settings apart."""
    default = evaluation.scores[0]
    # The lead need not be certain: other settings can clearly beat a model that only ties with the baseline.
    return default.ndcg_minus_best_baseline.value < 0 and evaluation.verdict(default) != Verdict.TOO_FEW_USERS


def try_settings(
    trial: Trial, evaluation: Evaluation, compared: Mapping[str, ModelSettings], step: Step = unwatched
) -> list[Candidate]:
    """Return how the `compared` settings have done, and how those do that are `KNOWN_TO_HELP`. `compared`: name -> settings, for
    the models of the evaluation that have the newest rules. The first is the default model."""
    settings_of = dict(compared)
    default_name, default = next(iter(compared.items()))
    for changes in KNOWN_TO_HELP:
        name, settings = spelled(changes), default.changed(changes)
        if settings not in settings_of.values():
            settings_of[name] = settings
            trial.run(name, model(settings), step)
    candidates = []
    for name, settings in settings_of.items():
        changes = {key: value for key, value in settings.to_table().items() if value != getattr(default, key)}
        # A cluster that has learned anything refuses to change the shape of its tables.
        if not changes or any(key in changes for key in FIXED):
            continue
        score = trial.score(name, evaluation.best_baseline)
        candidate = Candidate(
            name=name,
            changes=changes,
            ndcg_at_10=score.ndcg_at_10,
            ndcg_minus_default=trial.difference(name, default_name),
            ndcg_minus_best_baseline=score.ndcg_minus_best_baseline,
            verdict=evaluation.verdict(score),
        )
        candidates.append(candidate)
    return candidates


def best_of(candidates: list[Candidate]) -> Candidate | None:
    """Return the best of the candidates that are clearly better than the default model, if there is one."""
    better = [candidate for candidate in candidates if candidate.ndcg_minus_default.low > 0]
    return max(better, key=lambda candidate: candidate.ndcg_at_10.value, default=None)


def to_configure(candidate: Candidate) -> dict[str, int]:
    """Return the arguments of `model configure` that give a cluster the candidate's model."""
    # The cluster may have an older model, or have followed earlier advice, which this one must undo.
    default = ModelSettings(forgetting=STEADY_FORGETTING)
    defaults = {name: getattr(default, name) for changes in KNOWN_TO_HELP for name in changes}
    return {"model": MODEL, "rules": RULES, **defaults, **candidate.changes}
