"""Tests of the typed clients, the import and the export, with a cluster of real nodes in three power domains."""

import contextlib
import csv
import io
import json
import random
import re
import shlex
import subprocess
import sys
import urllib.request
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from node.admin.interactions.rows import CHUNK, Interaction, Rows
from node.io.client.feed import Feed, open_feed
from node.io.client.sync_feed import SyncFeed
from node.io.client.types import Declined
from node.ranking import RankingMachine, commands
from node.ranking.commands import Kind, Status
from node.ranking.ids import stored
from node.ranking.queries import MODEL, POPULARITY
from sim.check.audit.audit import ArchivedLog
from sim.check.run.replicated import NodeState
from sim.cli.model.command import start
from sim.local import operate
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.supervisor.control import Control
from sim.script import LocalCluster
from sim.workload import movielens

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[4]
CLIENT_PAGE = ROOT / "docs/how-to/use-the-client.md"
HTTP_PAGE = ROOT / "docs/how-to/use-http.md"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalClusterFolder]:
    folder = tmp_path_factory.mktemp("feed") / "c"
    LocalCluster(folder, nodes=3, domains=3).up()
    yield layout.load(folder)
    if Control(folder).running:
        Control(folder).down()


def run(cluster: LocalClusterFolder, *args: str) -> Any:
    """Run a command of `ridethrough model` in this process. Returns its JSON output."""
    out, err = io.StringIO(), io.StringIO()
    with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        patch.setattr(sys, "argv", ["ridethrough", *args, "--folder", str(cluster.folder), "--json"])
        with pytest.raises(SystemExit) as end:
            start()
    assert not end.value.code, err.getvalue()
    return json.loads(out.getvalue())


def test_the_example_in_the_documentation_of_the_client_runs(
    cluster: LocalClusterFolder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    program = re.findall(r"^```python\n(.*?)^```$", CLIENT_PAGE.read_text(encoding="utf-8"), re.M | re.S)[0]
    assert program.count("\n") <= 10
    (tmp_path / "clusters").mkdir()
    (tmp_path / "clusters" / "default").symlink_to(cluster.folder)
    monkeypatch.chdir(tmp_path)
    exec(program, {})
    assert "Brazil" in capsys.readouterr().out


def test_the_curl_commands_in_the_documentation_of_http_work(cluster: LocalClusterFolder) -> None:
    answers = []
    for block in re.findall(r"^```sh\n(curl .*?)^```$", HTTP_PAGE.read_text(encoding="utf-8"), re.M | re.S):
        _, silent, url, option, body = shlex.split(block)
        assert (silent, option) == ("-s", "-d")
        request = urllib.request.Request(url.replace("$node", cluster.http_url("n2")), body.encode())
        with urllib.request.urlopen(request, timeout=10) as answer:
            answers.append(json.load(answer))
    observed, ranked, published = answers
    assert observed["result"]["recorded"] == 3
    assert ranked["parameters"]["source"] == MODEL
    assert published["result"]["serving"] == "v1"


def test_a_thousand_writes_are_each_visible_at_once_on_a_random_node(cluster: LocalClusterFolder) -> None:
    rng = random.Random(1)
    visible: Counter[str] = Counter()

    async def write_and_read(writer: Feed, reader: Feed, users: range) -> None:
        for user in users:
            index = await writer.observe(f"reader {user}", "a book")
            node = rng.choice(cluster.nodes).id
            ranking = await reader.rank(f"reader {user}", 1, version="live", min_index=index, prefer=node)
            # A node that does not know the user would answer with popular items.
            assert ranking.source == MODEL
            assert ranking.index >= index
            visible[ranking.node] += 1

    async def main() -> None:
        async with (
            open_feed(cluster.folder) as writer,
            open_feed(cluster.folder, read_own_writes=False) as reader,
            trio.open_nursery() as nursery,
        ):
            for first in range(0, 1000, 100):
                nursery.start_soon(write_and_read, writer, reader, range(first, first + 100))

    trio.run(main)
    assert visible.total() == 1000
    assert min(visible[node.id] for node in cluster.nodes) > 200


def test_a_feed_reads_its_own_writes_and_raises_an_exception_for_a_command_that_the_model_declines(
    cluster: LocalClusterFolder,
) -> None:
    with SyncFeed(cluster.folder) as feed:
        many = feed.observe_many([(f"user {number}" * 20, f"item {number}" * 20, 2) for number in range(600)])
        assert feed.set_titles({"item 1": "One"}) > many
        assert feed.publish("mine", expected="v1") > many
        ranking = feed.rank("user 599" * 20, 5, ["item 599" * 20, "item 0", 7])
        assert (ranking.source, ranking.version, len(ranking.items)) == (MODEL, "mine", 3)
        assert ranking.age_ms is not None
        assert feed.rank("nobody").source == POPULARITY
        with pytest.raises(Declined, match="'mine' exists") as declined:
            feed.publish("mine")
        assert declined.value.status == Status.EXISTS
        assert feed.freeze() < feed.unfreeze() < feed.rollback("live")
        assert feed.rank("nobody").version == "live"


def write_ratings(path: Path, count: int) -> Counter[tuple[Any, Any]]:
    """Write MovieLens ratings with titles as ids. Returns how often each pair (user, title) occurs."""
    stream = movielens.load()
    titles = dict(stream.catalogue)
    rows = [(user, titles[item]) for user, item in zip(stream.users, stream.items, strict=True) if titles[item]][:count]
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([("userId", "title"), *rows])
    return Counter((user, stored(title)) for user, title in rows)  # some titles are numbers, such as 300


def recorded(cluster: LocalClusterFolder, source: str) -> Counter[tuple[Any, Any]]:
    """Replay the logs on the disks of all nodes. Returns how often each pair was recorded from this source."""
    log = ArchivedLog(cluster.data_folders())
    state = NodeState(RankingMachine())
    found: Counter[tuple[Any, Any]] = Counter()
    for entry in log:
        for effect in state.apply(entry):
            fields = commands.decode(effect.command) if effect.command else [None]
            if fields[0] == Kind.IMPORT and fields[1] == source and commands.decode_result(effect.result).fields[0]:
                found.update(zip(fields[3], fields[4], strict=True))
    assert log.complete
    return found


def exported_users(cluster, folder):
    run(cluster, "export", str(folder))
    with (folder / "users.csv").open(encoding="utf-8") as file:
        return {row["id"]: int(row["interactions"]) for row in csv.DictReader(file)}


def test_an_import_for_which_the_model_has_no_room_is_refused_before_its_first_row(cluster, tmp_path, request):
    path = tmp_path / "plays.csv"
    path.write_text("user,item\nroom 1,1\nroom 0,1\n")
    run(cluster, "import", str(path))
    before = exported_users(cluster, tmp_path)
    run(cluster, "configure", f"max_users={len(before) + 1}")
    request.addfinalizer(lambda: run(cluster, "configure", "max_users=1000000"))
    path.write_text("user,item\nroom 1,1\nroom 2,1\nroom 3,1\n")
    with pytest.raises(AssertionError, match="the file has 2 others; the limit is"):
        run(cluster, "import", str(path))
    assert exported_users(cluster, tmp_path) == before
    path.write_text("user,item\nroom 1,1\nroom 2,1\n")
    assert run(cluster, "import", str(path))["imported"] == 2


def test_a_dry_run_shows_the_rows_of_standard_input_without_a_cluster(tmp_path):
    line = [
        sys.executable,
        "-m",
        "ridethrough",
        "model",
        "import",
        "-",
        "--dry-run",
        "--separator",
        "::",
        "--min-rating",
        "3",
        "--time",
        "4",
        "--json",
    ]
    done = subprocess.run(
        line, input="1::2::5::978300760\n1::3::1::978300700\n1::4::3::978300000\n", cwd=tmp_path, text=True, capture_output=True
    )
    result = json.loads(done.stdout)
    assert ([row["item"] for row in result["first_rows"]], result["below_min_rating"], done.stderr) == ([4, 2], 1, "")


@pytest.mark.slow
def test_an_import_records_each_row_once_while_domains_lose_their_power(
    cluster: LocalClusterFolder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = write_ratings(tmp_path / "ratings.csv", 8 * CHUNK)
    supervisor = Control(cluster.folder)
    cut: list[str] = []
    readings: list[Rows] = []
    read_chunks = Rows.chunks

    def chunks_with_cuts(file: Rows) -> Iterator[list[Interaction]]:
        """Cut the power of two domains while earlier rows are in flight: first that of the leader."""
        readings.append(file)
        if len(readings) == 1:  # this reading only hashes the rows
            yield from read_chunks(file)
            return
        for number, chunk in enumerate(read_chunks(file)):
            if number in (2, 5):
                leader = next(name for name, node in operate.status(cluster.folder).nodes.items() if node.role == "leader")
                others = [node.domain for node in cluster.nodes if node.id != leader]
                cut.append(cluster.node(leader).domain if number == 2 else others[0])
                supervisor.call("cut", domain=cut[-1], trap=False, seed=number)
            if number == 4:
                supervisor.call("restore", 20, domain=cut[0], wait=10)
            yield chunk

    monkeypatch.setattr(Rows, "chunks", chunks_with_cuts)
    result = run(cluster, "import", str(tmp_path / "ratings.csv"))
    assert result["rows"] == result["imported"] == expected.total()
    assert len(cut) == 2
    supervisor.call("restore", 20, domain=cut[1], wait=10)
    model = run(cluster, "export", str(tmp_path / "model"), "--format", "csv,parquet")
    with (tmp_path / "model" / "users.csv").open(encoding="utf-8") as file:
        users = {row["id"]: int(row["interactions"]) for row in csv.DictReader(file)}
    assert len(users) == model["users"]
    supervisor.down()
    assert recorded(cluster, result["source"]) == expected
