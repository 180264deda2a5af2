"""The commands `dashboard` and `top`."""

import contextlib
import json
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
import trio
from rich.console import Group
from rich.live import Live
from rich.text import Text

from node.admin import connection
from node.admin.console import Console
from node.admin.errors import NOT_RUNNING, ClusterError
from node.io.file_lookup import exists, is_dir
from node.io.terminal import echo
from sim.cli import command_line, tables
from sim.cli.cluster.options import common, runnable, say, wants_json
from sim.cli.tables import Grid
from sim.dashboard.board import KINDS, NO_ANSWER, NO_QUORUM, STEP_US, rates
from sim.dashboard.feed import Feed
from sim.dashboard.live import CONNECTING, LiveCluster
from sim.dashboard.recording import play_back
from sim.local import access
from sim.local.folder import layout
from sim.local.folder.layout import CLUSTER_FILE, running_drill
from sim.local.folder.ports import HOST
from sim.local.process import now_us
lazy from sim.dashboard import server

PORT: Final = 7300
SNAPSHOT_S: Final = 1.5
"""How long `top` watches the cluster before it prints a single snapshot. Rates need some time."""
ANSWERS_S: Final = 4.0
"""How long `top` waits at most until every node has answered."""
AVERAGED: Final = 12
"""Rates and latencies are means over this many frames, that is, over three seconds. Some latencies are known only every two
seconds."""
EVENTS_SHOWN: Final = 10
_STYLES: Final = {"bad": "bold red", "good": "green", "leader": "bold"}
"""Kind of an event -> style of its line."""


@click.command()
@click.argument(
    "run",
    required=False,
    type=click.Path(path_type=Path),
    metavar="[RUN-FOLDER]",
    help="A finished drill to play back, instead of showing the cluster.",
)
@click.option("--port", type=click.IntRange(1024, 65535), help=f"Port on {HOST}.  [default: {PORT}, or the next free one]")
@common
def dashboard(run: Path | None, port: int | None, folder: Path) -> None:
    """Serve a web page that shows the cluster live and can cut and restore its power and links.

    With RUN-FOLDER, such as runs/20261223-153605-default-7, play back that drill instead. If the drill is still running,
    follow it."""
    if run is not None and not _can_follow(run):
        feed = _play_back(run)
        source, accounts = None, _accounts_of_run(run)
    else:
        folder = folder if run is None else run / "cluster"
        accounts = layout.load(folder).http_accounts
        feed = Feed()
        source = folder
    _until_interrupted(_serve, feed, source, port, accounts)


def _can_follow(run: Path) -> bool:
    try:
        return running_drill(run / "cluster") is not None
    except PermissionError:
        return False  # under sudo, the results of a drill belong to the caller, but its cluster belongs to root


def _accounts_of_run(run: Path) -> tuple[str, ...]:
    """Return the further accounts that may see a finished drill. One on virtual time has no cluster's folder, and so none."""
    try:
        return layout.load(run / "cluster").http_accounts
    except ClusterError, PermissionError:
        return ()


def _play_back(run: Path) -> Feed:
    if not is_dir(run):
        raise ClusterError(f"{run}: no such folder; drills write theirs to runs/")
    if exists(run / CLUSTER_FILE):
        raise ClusterError(f"{run}: this is a cluster's folder; show it with `dashboard --folder {shlex.quote(str(run))}`")
    with Console(stderr=True).working(f"reading {run}") as update:
        return play_back(run, lambda percent: update(f"reading {run}: {percent} %"))


async def _serve(feed: Feed, source: Path | None, port: int | None, accounts: tuple[str, ...]) -> None:
    """Serve the page until cancelled. `source`: the folder of a cluster; None if `feed` contains a finished run. `accounts`:
    who may open it besides this process's account."""
    listeners = await server.listen(port, PORT)
    async with trio.open_nursery() as nursery:
        live = None
        if source is not None:
            live = LiveCluster(source, feed, runnable)
            nursery.start_soon(live.run)
        page = server.Dashboard(feed, live.switch if live is not None else None)
        address = await nursery.start(server.serve, page, listeners, accounts)
        if wants_json():
            echo(json.dumps({"url": f"http://{address}"}))
        say(f"dashboard: http://{address}   (Ctrl-C ends it)")
        sys.stdout.flush()


@click.command()
@common
def top(folder: Path) -> dict[str, Any] | None:
    """Show the cluster live in the terminal: nodes, rates, latencies and events.

    If the output is not a terminal, or with --json, print the current state once."""
    access.load(folder)
    feed = Feed()
    console = Console()
    if console.is_terminal and not wants_json():
        _until_interrupted(_redraw, folder, feed, console)
        return None
    trio.run(_watch, folder, feed)
    if feed.info["problem"] or not feed.latest(1):
        raise ClusterError(feed.info["problem"] or f"{folder}: the drill has not begun yet", NOT_RUNNING)
    if not wants_json():
        print_snapshot(feed, console)
    return snapshot(feed)


async def _watch(folder: Path, feed: Feed) -> None:
    """Watch the cluster until there is enough for a snapshot."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(LiveCluster(folder, feed, runnable).run)
        with trio.move_on_after(connection.LOOKUP_SECONDS + connection.CONNECT_SECONDS):
            while feed.info.get("problem", CONNECTING) == CONNECTING:
                await trio.sleep(STEP_US / 1e6 / 5)
        with trio.move_on_after(ANSWERS_S):
            await trio.sleep(SNAPSHOT_S)
            while not _is_complete(feed):
                await trio.sleep(STEP_US / 1e6)
        nursery.cancel_scope.cancel()


def _is_complete(feed: Feed) -> bool:
    return any(all(node["state"] != NO_ANSWER for node in frame["nodes"].values()) for frame in feed.latest(1))


async def _redraw(folder: Path, feed: Feed, console: Console) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(LiveCluster(folder, feed, runnable).run)
        with Live(console=console, screen=True, auto_refresh=False) as display:
            while True:
                display.update(screen(feed, console), refresh=True)
                await trio.sleep(STEP_US / 1e6)


def _until_interrupted(program: Callable[..., Any], *arguments: Any) -> None:
    """Run a trio program until it ends or the user presses Ctrl-C. Ctrl-C is not an error here."""
    try:
        trio.run(program, *arguments)
    except BaseException as error:
        if not command_line.interrupted(error):
            raise
        with contextlib.suppress(ValueError):
            echo()


# The display of `top`


def snapshot(feed: Feed) -> dict[str, Any]:
    """Return the current state for `--json`: the latest frame with mean rates, and the latest events."""
    frames = feed.latest(AVERAGED)
    facts: dict[str, Any] = {key: feed.info[key] for key in ("title", "cluster", "machine", "read_only") if key in feed.info}
    return {**facts, **frames[-1], **rates(frames), "events": list(feed.events())}


def print_snapshot(feed: Feed, console: Console) -> None:
    """Print the current state once."""
    tables.show(node_table(feed), console)
    console.print(_request_line(feed))
    if feed.latest(1)[0].get("no_quorum"):
        console.print(Text(NO_QUORUM, style=_STYLES["bad"]))


def screen(feed: Feed, console: Console) -> Group:
    """Return everything that `top` shows in a terminal."""
    parts: list[Any] = []
    if feed.latest(1):
        parts += [tables.fitted(node_table(feed), console), _request_line(feed), Text()]
        if feed.latest(1)[0].get("no_quorum"):
            parts.append(Text(NO_QUORUM, style=_STYLES["bad"]))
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
        cells = [place["id"], domain, "-" if feed.info.get("deployed") else power, node["state"]]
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
    names = ("writes", "rank requests" if feed.info.get("machine", "ranking") == "ranking" else "reads")
    found = rates(feed.latest(AVERAGED))
    parts = []
    for kind, name in zip(KINDS, names, strict=True):
        latency = found[kind]["ms"]
        parts.append(f"{found[kind]['per_s']:,.0f} {name}/s" + ("" if latency is None else f" ({latency:.1f} ms)"))
    return Text("   ".join(parts))
