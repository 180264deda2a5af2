"""Tests of the report of a drill: it shows every result, needs no other files, and refuses incomplete runs."""

import json
import re
import xml.etree.ElementTree as ET
from html.parser import HTMLParser
from itertools import combinations
from pathlib import Path

import pytest

from node.wording import duration
from sim.report import html
from sim.report.data import load_run
from sim.report.html import render
from sim.report.run_folder import RunFolderError
from sim.report.svg import Scale, compact, decades, dots, text_width, ticks
from sim.report.timeline import timeline

VOID_TAGS = {"meta", "link", "br", "hr", "img", "input"}


class Balanced(HTMLParser):
    """An HTML parser. `problems` lists the tags that are not nested correctly."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.problems: list[str] = []

    def handle_starttag(self, tag: str, attrs: object) -> None:
        if tag not in VOID_TAGS:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        if not self.open or self.open.pop() != tag:
            self.problems.append(f"</{tag}> at {self.getpos()}")


@pytest.fixture(scope="module")
def run_folder(invented_run) -> Path:
    return invented_run(seconds=8)


@pytest.fixture(scope="module")
def page(run_folder) -> str:
    return render(run_folder).read_text()


def test_the_page_has_the_verdict_the_cuts_the_outages_and_every_check(page, run_folder) -> None:
    verdict = json.loads((run_folder / "verdict.json").read_text())
    assert "✓ Passed" in page
    assert f"all {verdict['acked_updates']:,} acknowledged updates are still there" in page
    assert verdict["command"] in page
    for check in verdict["checks"]:
        assert check["name"].replace("_", " ") in page
        assert f"{check['counted']:,}" in page
    for outage in verdict["write_outages"]:
        # In the timeline, the table, and the detail picture.
        assert page.count(f"{outage['gap_us'] / 1000:.0f} ms") >= 3
    for section in ("verdict", "timeline", "cuts", "checks", "ranking", "quality", "replay"):
        assert f'id="{section}"' in page


def test_the_page_loads_nothing_from_anywhere(page) -> None:
    without_namespace = page.replace("http://www.w3.org/2000/svg", "")
    assert "http" not in without_namespace
    assert re.findall(r'\bsrc="', page) == []
    assert set(re.findall(r'href="([^"]*)"', page)) == {"data:,"}
    assert set(re.findall(r"url\(([^)]*)\)", page)) == {"#hatch"}
    assert "@import" not in page


def test_the_tags_nest_and_text_from_files_is_escaped(page) -> None:
    parser = Balanced()
    parser.feed(page)
    assert parser.problems == []
    assert parser.open == []
    assert "angle &lt;brackets&gt; &amp; such" in page


def test_the_page_of_a_failed_run_says_so_and_shows_the_counterexample(invented_run) -> None:
    page = render(invented_run(seconds=5, fault="lost")).read_text()
    assert "✕ Failed" in page
    assert "was acknowledged, but &lt;is&gt; not in the log" in page
    assert 'class="failed"' in page
    assert "Passed" not in page.split("<main>")[1].split("</header>")[0]


def test_the_page_of_a_void_run_says_so_and_why(invented_run) -> None:
    page = render(invented_run(seconds=5, fault="void")).read_text()
    assert "○ Void" in page
    assert "3 power cuts happened, 9 are required" in page


def test_every_drawing_stays_within_its_frame(run_folder, page) -> None:
    for drawing in re.findall(r"<svg.*?</svg>", page, re.S):
        root = ET.fromstring(drawing)
        _, _, width, height = map(float, root.get("viewBox", "").split())
        for box in root.iter("{http://www.w3.org/2000/svg}rect"):
            if box.get("x") is not None:
                assert 0 <= float(box.get("x", "")) <= width
                assert float(box.get("x", "")) + float(box.get("width", "")) <= width + 1
                assert float(box.get("y", "")) + float(box.get("height", "")) <= height


def test_labels_do_not_overprint_in_a_crowded_timeline(run_folder) -> None:
    run = load_run(run_folder)
    first = run.verdict["write_outages"][0]
    for place, outage in enumerate(run.verdict["write_outages"]):
        outage |= {"begin_us": first["begin_us"], "end_us": first["end_us"] + place, "gap_us": 4_000_000 + place}
    for samples in run.nodes:
        samples.node += "-in-a-rack-with-a-long-name"
        samples.rows[0]["age_us"] = 3_600_000_000
        for stretch in samples.stretches:
            stretch.term += 10**12
    fault = {"label": "f", "kind": "delay", "what": "bridge", "at_us": run.begin_us, "until_us": run.end_us, "counts": {}}
    run.faults = [fault, fault]
    boxes = []
    for label in ET.fromstring(timeline(run, width=590)).iter("{http://www.w3.org/2000/svg}text"):
        width = text_width(label.text or "")
        left = float(label.attrib["x"]) - width * {"start": 0, "middle": 0.5, "end": 1}[label.get("text-anchor", "start")]
        boxes.append((label.text, left, left + width, float(label.attrib["y"])))
    assert {"4000 ms", "bridge"} <= {box[0] for box in boxes}
    overprinted = [(a[0], b[0]) for a, b in combinations(boxes, 2) if a[1] < b[2] and b[1] < a[2] and abs(a[3] - b[3]) < 12]
    assert overprinted == []


def test_a_pause_that_no_cut_caused_is_shown_but_not_in_the_table_of_cuts(run_folder) -> None:
    run = load_run(run_folder)
    begin_us = run.begin_us + 7_000_000
    run.verdict["write_outages"][-1]["later"] = {"gap_us": 987_000, "begin_us": begin_us, "end_us": begin_us + 987_000}
    shown = html.page(run)
    assert "987 ms<small>not caused by a cut" in shown
    assert "Pauses of writes that no cut caused, grey in the timeline: 987 ms at 7.00 s." in shown
    assert 'class="gap later"' in shown
    assert "<b>987 ms</b>" not in shown


def test_a_node_shows_no_role_while_its_domain_is_dark(run_folder) -> None:
    run = load_run(run_folder)
    assert [samples.node for samples in run.nodes] == ["n1", "n2", "n5", "n3", "n4"]
    for samples in run.nodes:
        assert samples.stretches
        for stretch in samples.stretches:
            assert stretch.begin <= stretch.end
            assert not any(stretch.begin < end and begin < stretch.end for begin, end in run.dark[samples.domain])
    roles = [stretch.role for samples in run.nodes for stretch in samples.stretches]
    assert {"leader", "follower", "candidate", "precandidate"} == set(roles)


def test_a_run_without_metrics_or_cuts_still_has_a_page(invented_run) -> None:
    folder = invented_run(seconds=5)
    (folder / "metrics.jsonl").unlink()
    (folder / "scenario.toml").unlink()
    verdict = json.loads((folder / "verdict.json").read_text())
    verdict |= {"cuts": [], "write_outages": [], "write_outage_ms": [], "hr_at_10": None, "ndcg_at_10": None}
    (folder / "verdict.json").write_text(json.dumps(verdict))
    page = render(folder).read_text()
    assert "No cut happened." in page
    assert "Not measured in this run." in page


def test_a_folder_without_a_finished_run_is_refused_with_the_file_that_is_wrong(tmp_path: Path, invented_run) -> None:
    with pytest.raises(RunFolderError, match=r"verdict.json is missing"):
        render(tmp_path)
    folder = invented_run(seconds=5)
    (folder / "metrics.jsonl").write_text('{"t": 1}\n{"t": "late"}\n')
    with pytest.raises(RunFolderError, match=r"metrics.jsonl, line 2"):
        render(folder)
    (folder / "verdict.json").write_text("{}")
    with pytest.raises(RunFolderError, match="has no 'acked_updates'"):
        render(folder)


def test_scales_and_ticks_are_round_and_within_range() -> None:
    assert ticks(0, 24, 10) == [0, 5, 10, 15, 20]
    assert ticks(-0.3, 0.9, 6) == [-0.2, 0, 0.2, 0.4, 0.6, 0.8]
    assert decades(100, 800_000) == [100, 1000, 10_000, 100_000]
    scale = Scale(1, 100, 0, 200, logarithmic=True)
    assert scale(10) == pytest.approx(100)
    assert (scale(0.001), scale(1e9)) == (0, 200)
    assert [compact(value) for value in (0, 950, 1500, 2_000_000)] == ["0", "950", "1.5k", "2M"]
    assert [duration(us) for us in (7, 1500, 2_500_000)] == ["7 µs", "1.5 ms", "2.5 s"]
    assert [duration(us) for us in (999.7, 999_700, 1_234_000_000)] == ["1 ms", "1 s", "1,234 s"]


def test_dots_that_cover_one_another_are_drawn_once() -> None:
    assert dots([(1, 1), (1.1, 1.1), (5, 5)], "dot").count("M") == 2
