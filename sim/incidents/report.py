"""Writes two reports about an incident (a model of a real outage) that ran in four configurations: a comparison of the
configurations as an HTML page, and a post-mortem in Markdown and HTML. A configuration has one power feed or separate feeds, with
or without protections against overload."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from markdown_it import MarkdownIt
from markupsafe import Markup

from node import escape
from node.io import private_files
from sim.check.run.goodput import WELL
from sim.incidents import charts
from sim.incidents.compare import OLD_S, Outcome
from sim.incidents.incident import NODE_RANK_PER_S, NODES, ONE_FEED, RANK_PER_S, RETRIES, SEPARATE, USER_TIMEOUT_MS, Incident
from sim.report import html, simulated

PAGE: Final = "comparison.html"
POST_MORTEM: Final = "post-mortem.md"
PICTURE: Final = "comparison.svg"
TEMPLATE: Final = Path(__file__).parent / "page.html.j2"
AT_ONCE_S: Final = 1.0
"""Recovery is measured in whole seconds, so one that takes no longer than this may have taken no time."""
STORM: Final = 1.5
"""Retries are blamed for an outage only if they multiplied the load by at least this."""

HEADINGS: Final = (
    "configuration", "goodput", "worst second", "recovery time", "fresh again", "NDCG@10", "writes lost", "alert lead",
)  # fmt: skip

CAVEATS: Final = (
    "Alert lead times come from the drill's own evaluation of the alarms, many times a second; Prometheus adds its "
    "scrape and evaluation intervals. NDCG@10 says how well an answer predicts the user's next three items, and counts an "
    "unanswered request as 0. The data is synthetic, with trends that last some ten seconds."
)


def row(outcome: Outcome) -> tuple[str, ...]:
    """Returns what users experienced in a configuration, in the order of `HEADINGS`."""
    seen = outcome.goodput

    return (
        outcome.name,
        f"{outcome.share:.1%}",
        f"{seen['worst']:.0%}",
        *_recovery(outcome),
        f"{outcome.ndcg:.4f}",
        str(outcome.lost),
        _warned(outcome),
    )


def _recovery(outcome: Outcome) -> list[str]:
    """Returns how long after the last return of power users were served again, and got fresh answers again. It is `-` if they
    were served in the end, but no power came back from which to count."""
    seen = outcome.goodput
    asked, in_time, fresh, _ = seen["seconds"][-1]
    texts = []
    for again_s, good in ((seen["well_again_s"], in_time), (seen["fresh_again_s"], fresh)):
        without = "never" if good < WELL * asked else "-"
        texts.append(without if again_s is None else f"{again_s:g} s")
    return texts


def _warned(outcome: Outcome) -> str:
    """Returns how long before the first affected user the first alarm was raised; `never` without an alarm, `-` without an
    affected user."""
    alarms = outcome.alarms
    if not alarms["users_affected"]:
        return "-"
    if alarms["lead_ms"] is None:
        return "never"
    return f"{alarms['lead_ms'] / 1000:.2f} s"


def write_page(folder: Path, incident: Incident, outcomes: Sequence[Outcome], command: str, is_simulated: bool = False) -> Path:
    """Write the comparison of the configurations as an HTML page, and its charts also as a picture. Returns the page's path."""
    # Side by side, two charts differ only in the protections.
    ordered = sorted(outcomes, key=lambda one: (one.layout == SEPARATE, one.protected))
    private_files.write_text(folder / PICTURE, charts.all_charts(ordered))

    page = _page(
        simulated.titled(incident.title, is_simulated),
        simulated=simulated.NOTE if is_simulated else "",
        finding=finding(outcomes),
        legend=[(Markup(charts.swatch(kind)), label) for kind, label in charts.LEGEND.items()],
        charts=[(one.name.capitalize(), charts.result_of(one), Markup(charts.chart(one, outcomes))) for one in ordered],
        load=_load_sentence(),
        headings=HEADINGS,
        rows=[row(one) for one in ordered],
        staleness=staleness(outcomes),
        caveats=CAVEATS,
        account=incident.account(),
        lesson=incident.lesson,
        command=command,
    )
    private_files.write_text(folder / PAGE, page)
    return folder / PAGE


def _page(title: str, post_mortem: str = "", **parts: object) -> str:
    style = Markup(html.style("style.css", "page.css"))
    return html.template(TEMPLATE).render(title=title, style=style, post_mortem=Markup(post_mortem), **parts)


def finding(outcomes: Sequence[Outcome]) -> str:
    """Returns in which configurations users fared best, and what happened in the worst."""
    shown = {one.name: f"{one.share:.1%}" for one in outcomes}
    worst, best = min(outcomes, key=lambda one: one.share), max(outcomes, key=lambda one: one.share)
    if shown[worst.name] == shown[best.name]:
        return f"In every configuration, {shown[best.name]} of the requests were answered in time."

    equals = " and with ".join(name for name, share in shown.items() if share == shown[best.name])
    return (
        f"Users fared best with {equals}: {shown[best.name]} of their requests were answered in time. With {worst.name}, it was "
        f"{shown[worst.name]}. There, {_why_it_continued(worst)}"
    )


def staleness(outcomes: Sequence[Outcome]) -> str:
    """Returns a sentence on how good each kind of answer was in the configuration that must pass."""
    tiers = next((one.ndcg_by_tier for one in outcomes if one.judged), {})
    labels = {"fresh": "fresh ones", "old": f"the same {OLD_S} s later", "stale": "stale ones"}
    labels |= {"popularity": "popular items", "random": "random items"}
    figures = ", ".join(f"{text} {tiers[tier]:.3f}" for tier, text in labels.items() if tier in tiers)
    return figures and f"NDCG@10 of the answers with separate feeds and protections: {figures}."


def _load_sentence() -> str:
    return (
        f"The load was the same for all: {RANK_PER_S:g} rank requests a second on {len(NODES)} nodes that can answer "
        f"{NODE_RANK_PER_S:g} each; users wait {USER_TIMEOUT_MS} ms and ask again up to {RETRIES} times."
    )


def write_post_mortem(
    folder: Path, incident: Incident, outcomes: Sequence[Outcome], command: str, is_simulated: bool = False
) -> Path:
    """Write the post-mortem as Markdown and as HTML. Its results were measured in the drills. Returns the Markdown's path."""
    by_name = {(one.layout, one.protected): one for one in outcomes}
    unprotected, protected = by_name[SEPARATE, False], by_name[SEPARATE, True]
    began = min((at for _, at, _ in unprotected.dark), default=0.0)
    restored = max((until for _, _, until in unprotected.dark), default=0.0)
    sections = {
        "Summary": [_summary(incident, unprotected, protected, outcomes)],
        "Impact": [
            "| " + " | ".join(HEADINGS) + " |",
            "|" + "---|" * len(HEADINGS),
            *("| " + " | ".join(row(one)) + " |" for one in outcomes),
            "",
            staleness(outcomes),
            "",
            _load_sentence(),
            "",
            CAVEATS,
        ],
        "Detection and recovery": [
            "| configuration | first alarm | first user without an answer in time | served again | fresh again |",
            "|---|---|---|---|---|",
            *(_detection_row(one, began) for one in outcomes),
            "",
            f"Alarms and users: seconds after the first loss of power, which was {began:.1f} s into the drill. Served and fresh "
            "again: seconds after the last restore.",
        ],
        "Timeline of the model (separate feeds)": _timeline(incident, protected, began, restored),
        "Trigger, and why the outage continued in the drill": [
            f"The trigger was the loss of power, for {restored - began:.1f} s of the drill.",
            f"With one feed and no protections, {_why_it_continued(by_name[ONE_FEED, False])}",
        ],
        "Near misses": [_near_misses(protected)],
        "Draft actions": _actions(outcomes),
    }
    lines = [f"# {simulated.titled(escape.markdown(incident.title), is_simulated)}", ""]
    if is_simulated:
        lines += [simulated.NOTE, ""]
    lines += ["\n\n".join(map(escape.markdown, incident.account())), ""]
    for heading, body in sections.items():
        lines += [f"## {heading}", "", *body, ""]
    text = "\n".join([*lines, f"Created by {escape.markdown_code(command)}.", ""])
    place = folder / POST_MORTEM
    private_files.write_text(place, text)
    body = MarkdownIt("commonmark", {"html": False}).enable("table").render(text)
    private_files.write_text(place.with_suffix(".html"), _page(simulated.titled(incident.title, is_simulated), body))
    return place


def _summary(incident: Incident, unprotected: Outcome, protected: Outcome, outcomes: Sequence[Outcome]) -> str:
    lost = ", ".join(f"{one.lost} ({one.name})" for one in outcomes if one.lost)
    return (
        f"{escape.markdown(incident.lesson)} In the drill with separate feeds, {unprotected.share:.1%} of rank requests were "
        f"answered in time without protections, and {protected.share:.1%} with them. "
        + (f"ACKNOWLEDGED WRITES WERE LOST: {lost}" if lost else "No acknowledged write was lost in any configuration.")
    )  # fmt: skip


def _timeline(incident: Incident, protected: Outcome, began: float, restored: float) -> list[str]:
    """Returns the table of the incident's events and of the power cuts in the drill. `began`, `restored`: when the first node
    lost its power, and when all power was back, in seconds after the load began."""
    return [
        "| drill | incident | what |",
        "|---|---|---|",
        *(
            f"| {began + (event.at_min - incident.first_min(SEPARATE)) * incident.minute_s:.1f} s | minute "
            f"{event.at_min:g} | {escape.markdown(event.part)}: {escape.markdown(event.note or 'fails')} |"
            for event in incident.events(SEPARATE)
        ),
        *(f"| {at:.1f} s | | {node} has no power until {until:.1f} s |" for node, at, until in protected.dark),
        f"| {restored:.1f} s | | {'the drill ends' if protected.restored_s is None else 'all power is back'} |",
    ]


def _near_misses(protected: Outcome) -> str:
    """Returns the highest number of nodes without power at the same time, and whether writes could continue."""
    most = max((_dark_at(protected, at) for _, at, _ in protected.dark), default=0)
    effect = ""
    if most == 1:
        effect = "With one more dark node, no write could have been acknowledged."
    elif most:
        effect = "Writes need two of three nodes, so none was acknowledged during that time."
    return f"Up to {most} of {len(NODES)} nodes were dark at once. {effect}"


def _detection_row(outcome: Outcome, began: float) -> str:
    """Returns a row of the table "Detection and recovery". `began`: when the first node lost its power, in seconds after the load
    began."""
    alarms = outcome.alarms

    def after(at: int | None) -> str:
        return "-" if at is None else f"{(at - outcome.begin_us) / 1e6 - began:+.1f} s"

    alarm = "none" if alarms["first"] is None else f"{after(alarms['first_us'])}, {alarms['first']}"
    return f"| {outcome.name} | {alarm} | {after(alarms['affected_us'])} | {' | '.join(_recovery(outcome))} |"


def _dark_at(outcome: Outcome, at: float) -> int:
    """Returns how many nodes had no power at this time (seconds after the load began)."""
    return len({node for node, begin, until in outcome.dark if begin <= at < until})


def _why_it_continued(outcome: Outcome) -> str:
    """Returns the end of a sentence: whether the outage continued after all power was back, and what users sent and got then."""
    if outcome.restored_s is None:
        return "the power did not come back for all nodes."

    again_s, seconds = outcome.goodput["well_again_s"], outcome.goodput["seconds"]
    if again_s is not None and again_s <= AT_ONCE_S:
        return "the outage ended with its trigger: users were served again as soon as all power was back."

    after = seconds[math.ceil(outcome.restored_s) : None if again_s is None else round(outcome.restored_s + again_s)]
    asked, in_time, _, sent = (sum(second[place] for second in after) for place in range(4))
    if not asked:
        return "the load ended with the outage."

    got = f"{in_time / asked:.0%} of the users got an answer in time"
    if sent < STORM * asked:
        return f"for {len(after)} s after all power was back, {got}."
    how_long = "to the end of the drill" if again_s is None else f"for {again_s:g} s"
    retried = f"each request was sent {sent / asked:.1f} times"
    return f"retries kept the outage going {how_long}: after all power was back, {retried}, and {got}."


def _actions(outcomes: Sequence[Outcome]) -> list[str]:
    by_name = {(one.layout, one.protected): one for one in outcomes}
    actions = []
    for layout in dict.fromkeys(one.layout for one in outcomes):
        gain = by_name[layout, True].share - by_name[layout, False].share
        if gain > 0.01:
            actions.append(
                f"- Keep the protections on: with {layout} they raised the share answered in time by {100 * gain:.0f} points."
            )
    feeds = by_name[SEPARATE, True].share - min(one.share for one in outcomes if one.protected and one.layout != SEPARATE)
    if feeds > 0.01:
        actions.append(f"- Put nodes on separate feeds: this raised the share answered in time by {100 * feeds:.0f} points.")
    if by_name[SEPARATE, True].all_dark_s:
        seconds = by_name[SEPARATE, True].all_dark_s
        actions.append(f"- Put a node on another site: for {seconds:g} s, no node on this site had power.")
    return actions or ["- None: neither separate feeds nor protections raised the share answered in time by a point."]
