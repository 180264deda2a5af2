"""The display of `ridethrough cluster top`."""

from __future__ import annotations

from typing import Any, Final

from rich.console import Console, Group
from rich.text import Text

from sim.cli.cluster import tables
from sim.cli.cluster.tables import Grid
from sim.dashboard.board import KINDS, rates
from sim.dashboard.feed import Feed
from sim.local.process import now_us

AVERAGED: Final = 12
"""Rates and latencies are means over this many frames, that is, over three seconds. Some latencies are known only every two
seconds."""
EVENTS_SHOWN: Final = 10
_STYLES: Final = {"bad": "bold red", "good": "green", "leader": "bold"}
"""Kind of an event -> style of its line."""


def snapshot(feed: Feed) -> dict[str, Any]:
    """Return the current state for `--json`: the latest frame with mean rates, and the latest events."""
    frames = feed.latest(AVERAGED)
    facts: dict[str, Any] = {key: feed.info[key] for key in ("title", "cluster", "machine", "read_only") if key in feed.info}
    return {**facts, **frames[-1], **rates(frames), "events": list(feed.events())}


def print_snapshot(feed: Feed, console: Console) -> None:
    """Print the current state once."""
    tables.show(node_table(feed), console)
    console.print(_request_line(feed))


def screen(feed: Feed, console: Console) -> Group:
    """Return everything that `top` shows in a terminal."""
    parts: list[Any] = []
    if feed.latest(1):
        parts += [tables.fitted(node_table(feed), console), _request_line(feed), Text()]
    for notice in (feed.info["problem"], feed.info["read_only"]):
        if notice:
            parts.append(Text(notice, style="bold yellow"))
    now = now_us()
    for event in feed.events()[-EVENTS_SHOWN:]:
        parts.append(Text(f"{(now - event['t']) / 1e6:7.0f} s ago  {event['text']}", style=_STYLES.get(event["kind"], "")))
    return Group(*parts)


def node_table(feed: Feed) -> Grid:
    """Return a table of the nodes' latest states."""
    frame = feed.latest(1)[0]
    rows: list[list[str]] = []
    dim: set[int] = set()
    for place in feed.info["nodes"]:
        node, domain = frame["nodes"][place["id"]], place["domain"]
        power = "off" if domain in frame["dark"] else "on, no network" if domain in frame["silenced"] else "on"
        cells = [place["id"], domain, power, node["state"]]
        if "term" in node:
            age = "-" if node["age_ms"] is None else f"{node['age_ms']:.0f} ms"
            cells += [str(node["term"]), f"{node['lag']:,}", node["tier"], age, _gigabytes(node["disk_free"])]
        else:
            dim.add(len(rows))
            cells += ["-"] * 5
        rows.append(cells)
    return Grid(
        f"cluster {feed.info['title']}", ("node", "domain", "power", "role", "term", "lag", "tier", "age", "disk free"), rows,
        right=frozenset(("term", "lag", "age", "disk free")), spare=("disk free", "term", "tier", "power"), dim=frozenset(dim),
    )  # fmt: skip


def _gigabytes(count: int | None) -> str:
    return "-" if count is None else f"{count / 1e9:,.1f} GB"


def _request_line(feed: Feed) -> Text:
    """Return the rates and latencies of the last three seconds."""
    names = ("writes", "rank requests" if feed.info.get("machine") != "kv" else "reads")
    found = rates(feed.latest(AVERAGED))
    parts = []
    for kind, name in zip(KINDS, names, strict=True):
        latency = found[kind]["ms"]
        parts.append(f"{found[kind]['per_s']:,.0f} {name}/s" + ("" if latency is None else f" ({latency:.1f} ms)"))
    return Text("   ".join(parts))
