"""The command `evaluate` of `ridethrough model`."""

import os
from contextlib import ExitStack
from dataclasses import asdict, replace
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from node.admin.errors import ClusterError
from node.admin.interactions.reader import Survey
from node.admin.tables.source import UnreadableTable
from node.io.file_lookup import exists
from node.io.terminal import echo
from node.ranking import ModelSettings
from node.ranking.settings import FORGETTING_KEY, MODEL, RULES, STEADY_FORGETTING
from node.ranking.switching import split_model, split_rules
from sim.cli import tables
from sim.cli.cluster import model_settings
from sim.cli.cluster.options import runnable, say, show, wants_json, without_cluster
from sim.cli.model import floods
from sim.cli.model.reading import read, reading_of, reading_options, step
from sim.workload.stream import DataError
lazy from sim.report.evaluation_plot import draw
lazy from sim.workload import advice
lazy from sim.workload.advice import Candidate
lazy from sim.workload.evaluation import FEW_USERS, Evaluation, Trial

DEFAULT: Final = "default model"
_PICTURES: Final = (".svg", ".pdf", ".png")
_MINUS_BASELINE: Final = "NDCG@10 minus best baseline"
_VERDICTS: Final = {
    "model_wins": "{model} beats the best baseline, {baseline}.",
    "baseline_wins": "A baseline wins: {baseline} beats {model}.",
    "undecided": "The data cannot tell whether {model} or the best baseline, {baseline}, is better.",
    "too_few_users": "Too few users were asked to tell whether {model} or the best baseline, {baseline}, is better.",
}
"""The sentence for each `Verdict`."""


class _Model(NamedTuple):
    number: int
    rules: int
    settings: ModelSettings | None
    """None for model 1."""


def _models(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> dict[str, _Model]:
    models = {DEFAULT: _Model(MODEL, RULES, ModelSettings(forgetting=STEADY_FORGETTING))}
    for text in texts:
        try:
            changes = model_settings.parse([part.strip() for part in text.split(",")])
        except ClusterError as error:
            raise click.BadParameter(str(error)) from None
        try:
            number, others = split_model(changes, MODEL)
            rules, values = split_rules(others, number, RULES)
            as_in_new_cluster = {FORGETTING_KEY: STEADY_FORGETTING} if rules == RULES else {}
            settings = ModelSettings().changed(as_in_new_cluster | values)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None
        if number == 1 and values:
            raise click.BadParameter("the settings of model 1 cannot be changed, so model=1 stands alone")
        label = ",".join(f"{name}={value}" for name, value in changes.items()) if others else f"model {number}"
        models[label] = _Model(number, rules, settings if number > 1 else None)
    return models


def _picture(ctx: click.Context, param: click.Parameter, path: Path) -> Path:
    if path.suffix not in _PICTURES:
        raise click.BadParameter(f"the name must end in one of {', '.join(_PICTURES)}")
    return path


@click.command()
@click.argument(
    "file",
    type=click.Path(path_type=Path, allow_dash=True),
    help="A file with the table, a folder with its parts, or `-` for standard input.",
)
@click.option(
    "--compare", "models", metavar="SETTINGS", multiple=True, callback=_models,
    help="Also evaluate an older model (model=1, model=2 or rules=1) or other settings, such as factors=32,rate=6000. "
"May be repeated.",
)  # fmt: skip
@click.option("--questions", type=click.IntRange(1), default=10_000, show_default=True, help="Predict at most this many rows.")
@click.option(
    "--plot", type=click.Path(path_type=Path, dir_okay=False), default="evaluation.svg", show_default=True, callback=_picture,
    help="The file for the plot: SVG, PDF or PNG.",
)  # fmt: skip
@click.option("--no-plot", is_flag=True, help="Do not write a plot.")
@click.option("--skip-invalid", is_flag=True, help="Skip invalid rows instead of refusing the whole file.")
@reading_options
@without_cluster
def evaluate(
    file: Path, models: dict[str, _Model], questions: int, plot: Path, no_plot: bool, skip_invalid: bool,
    **options: Any,
) -> dict[str, Any]:  # fmt: skip
    """Measure how well the model predicts the interactions in a table, and compare it with three simple recommenders
    (item-kNN, popularity and recently popular). If one of them is ahead, try a few other settings, and print the command for
    those that help. This needs no cluster.

    FILE is read as `import` reads it, and sorted by time if it has times. In the second half of the table, the model must
    predict rows before it learns them, by ranking all items that the user has not taken yet."""
    if not no_plot and not os.access(plot if exists(plot) else plot.parent, os.W_OK):
        raise ClusterError(f"{plot} cannot be written; give another --plot, or --no-plot")
    reading = replace(reading_of(options), for_prediction=True, negative=True)
    try:
        with ExitStack() as stack:
            survey = read(file, reading, stack)
            name = survey.table.name
            tried = {label: model.settings and _with_room(model.settings, survey) for label, model in models.items()}
            _describe(survey, skip_invalid)
            trial = Trial(chain.from_iterable(survey.rows.chunks()), questions)
        numbers = {label: model.number for label, model in models.items()}
        result = trial.compare(tried, step, numbers=numbers, rules={label: model.rules for label, model in models.items()})
    except UnreadableTable as error:
        raise ClusterError(str(error)) from None
    except DataError as error:
        raise ClusterError(f"{name}: {error}") from None
    notes = []
    if result.users_asked < FEW_USERS:
        notes.append(f"only {result.users_asked} users were asked, which is too few for reliable intervals")
    for label, share in result.faded_votes.items():
        if share >= floods.MANY:
            notes.append(f"{label}: {floods.warning(share, '--compare allowance=65536 shows the quality without the rule')}")
    _show(result)
    _tell(notes)
    if not no_plot:
        draw(result, Path(name).name, plot)
        say(f"plot: {plot}")
    # A cluster cannot go back to an older model, so only the newest is worth advising. No other model has these rules.
    newest = {label: settings for label, settings in tried.items() if settings and models[label].rules == RULES}
    advice = _advise(trial, result, newest)
    return {
        "file": str(file),
        **asdict(result),
        "settings": {label: settings and settings.to_table() for label, settings in tried.items()},
        "types": survey.facts()["types"],
        "skipped": survey.skipped_rows,
        "warnings": survey.notes + notes,
        "plot": None if no_plot else str(plot),
        "verdict": result.verdict(result.scores[0]),
        **advice,
    }


def _with_room(settings: ModelSettings, survey: Survey) -> ModelSettings:
    """Raise the default limits as far as the file needs, and note that."""
    for name, count in (("max_users", survey.rows.user_count), ("max_items", survey.rows.item_count)):
        if getattr(settings, name) == getattr(ModelSettings(), name) < count:
            settings = settings.changed({name: count})
            note = f"the model is tried with {name}={count}, because the default is too low for this file"
            if note not in survey.notes:
                survey.notes.append(note)
    return settings


def _describe(survey: Survey, skip_invalid: bool) -> None:
    """Say how the file was understood. Raises UnreadableTable."""
    if survey.skipped_rows and not skip_invalid:
        raise UnreadableTable(f"{survey.table.name}: {'; '.join(survey.reasons())}. With --skip-invalid, the other rows are used")
    if "time" not in survey.roles:
        survey.notes.append("no column has times, so the rows are taken in the order of the file")
    for line in survey.describe():
        say(line)
    _tell(survey.notes)


def _tell(notes: list[str]) -> None:
    """With --json, they go to standard error, because programs' logs are read by people."""
    for note in notes:
        echo(note, err=wants_json())


def _show(result: Evaluation) -> None:
    say(
        f"{result.users:,} users, {result.items:,} items. {result.questions:,} rows of {result.users_asked:,} users were "
        f"predicted; {result.new_items:,} have an item that nobody had taken yet."
    )
    rows = []
    for score in result.scores:
        difference = "" if score.name == result.best_baseline else score.ndcg_minus_best_baseline.text()
        rows.append((score.name, score.ndcg_at_10.text(), score.hr_at_10.text(), difference))
    columns = ("recommender", "NDCG@10", "hit rate (HR@10)", _MINUS_BASELINE)
    show(tables.Grid("", columns, rows, right=frozenset(columns[1:]), spare=columns[2:], framed=False))
    say("In brackets: 95 % intervals, from a bootstrap over users.")
    say(f'"Recently popular" counts the last {result.recent_window:,} interactions, which is the window that suits it best.')
    say(_sentence(result.verdict(result.scores[0]), f"the {DEFAULT}", result.best_baseline))


def _sentence(verdict: str, model: str, baseline: str) -> str:
    text = _VERDICTS[verdict].format(model=model, baseline=f'"{baseline}"')
    return text[0].upper() + text[1:]


def _advise(trial: Trial, result: Evaluation, compared: dict[str, ModelSettings]) -> dict[str, Any]:
    """If a baseline is ahead, try other settings and say which to take. Returns the keys `tried` and `advice` of the result."""
    if not advice.is_needed(result):
        return {"tried": [], "advice": None}
    say("\nBecause a baseline is ahead, the model is now tried with settings that have helped on other data.")
    candidates = advice.try_settings(trial, result, compared, step)
    _show_candidates(candidates)
    tried = [asdict(candidate) for candidate in candidates]
    best = advice.best_of(candidates)
    if best is None:
        say("None of these settings is clearly better than the default.")
        return {"tried": tried, "advice": None}
    settings = advice.to_configure(best)
    command = runnable(f"`configure {advice.spelled(settings, ' ')}`").strip("`")
    say(f"With {best.name}, the model is clearly better than by default.")
    say(_sentence(best.verdict, "this model", result.best_baseline))
    say("This command gives a cluster these settings. It also switches an older model to the newest, which cannot be undone.")
    say(f"  {command}")
    return {"tried": tried, "advice": {"name": best.name, "verdict": best.verdict, "settings": settings, "command": command}}


def _show_candidates(candidates: list[Candidate]) -> None:
    columns = ("settings", "NDCG@10", "NDCG@10 minus default", _MINUS_BASELINE)
    rows = [
        (one.name, one.ndcg_at_10.text(), one.ndcg_minus_default.text(), one.ndcg_minus_best_baseline.text())
        for one in candidates
    ]
    show(tables.Grid("", columns, rows, right=frozenset(columns[1:]), spare=(_MINUS_BASELINE, "NDCG@10"), framed=False))
