"""The plot of `ridethrough model evaluate`."""

from pathlib import Path

from sim.report import plots
from sim.workload.evaluation import BASELINES, Evaluation


def draw(evaluation: Evaluation, data: str, to: Path) -> None:
    """Draw a bar with its interval for each recommender and measure. `data`: the name of the table. Raises what `plots.save`
    raises."""
    scores = evaluation.scores
    caption = (
        f"{data}: {evaluation.questions:,} of {evaluation.interactions:,} interactions were predicted before they were learned, "
        f"by ranking all items. Lines are 95 % intervals, from a bootstrap over {evaluation.users_asked:,} users. "
        f'"Recently popular" counts the last {evaluation.recent_window:,} interactions.'
    )
    colours = ["0.65" if score.name in BASELINES else plots.colour(0) for score in scores]
    with plots.plotting(to, 6.5, 0.9 + 0.3 * len(scores), caption, private=True) as canvas:
        panels = {"NDCG@10": [score.ndcg_at_10 for score in scores], "hit rate (HR@10)": [score.hr_at_10 for score in scores]}
        for axes, (title, figures) in zip(canvas.subplots(1, 2, sharey=True), panels.items(), strict=True):
            axes.barh([score.name for score in scores], [figure.value for figure in figures], color=colours)
            axes.hlines(range(len(scores)), [figure.low for figure in figures], [figure.high for figure in figures], "black")
            axes.set(title=title, xlim=(0, None), ylim=(len(scores) - 0.5, -0.5))
