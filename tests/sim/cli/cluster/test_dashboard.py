"""Tests what `cluster.py top` shows."""

import io

from node.admin.console import Console
from sim.cli.cluster import dashboard
from sim.dashboard.feed import Feed

LEADER = {"state": "leader", "term": 3, "applied": 9, "lag": 1200, "tier": "fresh", "age_ms": 41.0, "disk_free": 59_900_000_000}


def feed_of(read_only: str = "") -> Feed:
    feed = Feed()
    feed.info = {
        "title": "mine", "machine": "ranking", "problem": "", "read_only": read_only,
        "nodes": [{"id": "n1", "domain": "A"}, {"id": "n2", "domain": "B"}],
    }  # fmt: skip
    for t, latency in ((1, None), (2, 3.0)):
        frame = {"t": t, "nodes": {"n1": LEADER, "n2": {"state": "no power"}}, "dark": ["B"], "silenced": [], "blocked": []}
        feed.add({**frame, "writes": {"per_s": 50.0 * t, "ms": latency}, "reads": {"per_s": 4.0, "ms": None}})
    return feed


def console(width: int) -> Console:
    return Console(file=io.StringIO(), width=width, force_terminal=True, color_system=None)


def output(target: Console) -> str:
    assert isinstance(target.file, io.StringIO)
    return target.file.getvalue()


def test_the_screen_shows_nodes_rates_notices_and_events() -> None:
    feed, target = feed_of("A drill uses this cluster."), console(120)
    feed.add({"t": 0}, [{"t": 0, "kind": "bad", "text": "domain B lost its power"}])
    target.print(dashboard.screen(feed, target))
    text = output(target)
    assert "│ n1   │ A      │ on    │ leader   │    3 │ 1,200 │ fresh │ 41 ms │   59.9 GB │" in text
    assert "│ n2   │ B      │ off   │ no power │" in text
    assert "75 writes/s (3.0 ms)   4 rank requests/s" in text
    assert "A drill uses this cluster." in text
    assert "s ago  domain B lost its power" in text


def test_a_narrow_terminal_leaves_out_columns_and_says_so() -> None:
    target = console(40)
    target.print(dashboard.screen(feed_of(), target))
    assert "columns left out: disk free" in output(target)
    assert max(map(len, output(target).splitlines())) <= 40


def test_the_output_for_programs_has_mean_rates() -> None:
    shown = dashboard.snapshot(feed_of())
    assert (shown["title"], shown["dark"], shown["writes"]) == ("mine", ["B"], {"per_s": 75.0, "ms": 3.0})
