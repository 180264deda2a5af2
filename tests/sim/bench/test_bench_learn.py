"""Tests of the benchmark `learn`."""

import json
from dataclasses import asdict, replace
from itertools import repeat
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from bench_results import MACHINE
from click.testing import CliRunner
from trio.testing import MockClock

from node.ranking import commands, queries
from node.ranking.commands import Status
from sim.bench import trained, workers
from sim.bench.learn import results
from sim.bench.learn.measure import IN_FLIGHT, Maintenance, Writer, applied_by_all
from sim.bench.learn.results import Run
from sim.bench.learn.workload import Site
from sim.bench.systems.system import BenchError
from sim.bench.trained import SavedModel
from sim.cli.bench.learn import learn

RUN = Run(
    users=3000, items=1000, state_bytes=2_000_000, batch=256, repetition=1, compiled=False, seconds=10.0, learned=10_000,
    per_s=1000.0, snapshots=2, digests=5, elections=0, failed=0, error="", client_cores=0.1, server_cores=1.8, other_cores=0.0,
    void="",
)  # fmt: skip


@pytest.mark.parametrize("site", [Site(users=700, items=100), Site(users=100, items=300)])
def test_the_saved_model_has_every_user_and_every_item(site: Site, tmp_path: Path) -> None:
    model = SavedModel(tmp_path / "model")

    model.save(trained.train(site.settings, site.training()))

    stats = queries.decode_stats(model.load().query(queries.stats()))
    assert (stats["users"], stats["items"]) == (site.users, site.items)


def test_a_training_that_the_model_declines_is_an_error() -> None:
    site = Site(users=100, items=300)

    with pytest.raises(BenchError, match="max_items"):
        trained.train(replace(site.settings, max_items=10), site.training())


def test_only_interactions_that_are_acknowledged_as_learned_count() -> None:
    callbacks: list[Any] = []
    client: Any = SimpleNamespace(begin=lambda command, callback: callbacks.append(callback))
    writer = Writer(client, repeat(b""), batch=256)
    learned, frozen = commands.encode_result(Status.OK, 256, 256, 0, 0), commands.encode_result(Status.OK, 256, 0, 1, 0)
    writer.start()

    for index, result in enumerate((learned, frozen, commands.encode_result(Status.FULL, "full"))):
        callbacks.pop(0)(SimpleNamespace(error=None, result=result, index=index))
    callbacks.pop(0)(SimpleNamespace(error="lost"))

    assert (writer.learned, writer.errors) == (256, {"full": 256, "lost": 256})
    assert len(callbacks) * 256 == IN_FLIGHT


def test_the_span_ends_only_when_the_slowest_follower_has_applied_everything() -> None:
    async def status(node: str) -> dict[str, int]:
        return {"durable_index": 9, "applied_index": 9 if node == "n1" or trio.current_time() >= 5 else 8}

    async def wait() -> float:
        client: Any = SimpleNamespace(status=status)
        await applied_by_all(client, ["n1", "n2"], 9)
        return trio.current_time()

    assert trio.run(wait, clock=MockClock(autojump_threshold=0)) == pytest.approx(5, abs=0.1)


def statuses(*indexes: tuple[int, int]) -> Any:
    """Returns a status for each pair of indexes: that of a node's snapshot, and that of its agreed digest."""
    return [
        {"node": f"n{number}", "snapshot_index": snapshot, "digest_agreed_index": digest}
        for number, (snapshot, digest) in enumerate(indexes)
    ]


@pytest.mark.parametrize(("second", "may_end"), [((11, 11), True), ((10, 11), False), ((11, 10), False)])
def test_a_span_may_end_only_if_every_node_has_finished_a_snapshot_and_a_digest(second: tuple[int, int], may_end: bool) -> None:
    maintenance = Maintenance(statuses((10, 10), (10, 10)))

    assert maintenance.note(statuses((12, 12), second)) is may_end


def test_a_span_may_not_end_between_two_snapshots() -> None:
    maintenance = Maintenance(statuses((10, 10)))

    ends = [maintenance.note(statuses(indexes)) for indexes in ((20, 20), (20, 25), (30, 30))]

    assert ends == [True, False, True]


def test_void_runs_are_named_and_left_out_of_the_figure() -> None:
    runs = [RUN, replace(RUN, repetition=2, per_s=9000.0, void="no snapshot")]

    assert [row[4] for row in results.rows(runs)] == ["1,000"]
    assert "no snapshot" in results.warnings(runs)[0]


def test_the_page_is_written_from_saved_results_with_an_interval(tmp_path: Path) -> None:
    runs = [asdict(RUN), asdict(replace(RUN, repetition=2, per_s=1020.0))]
    saved, page = tmp_path / "saved.json", tmp_path / "page.md"
    settings = {"repetitions": 2, "least_seconds": 10}
    saved.write_text(json.dumps({"environment": MACHINE, "settings": settings, "runs": runs, "problems": []}))

    done = CliRunner().invoke(learn, ["--from", str(saved), "--page", str(page)], catch_exceptions=False)

    assert done.exit_code == 0, done.output
    assert "| commands of 256 interactions | 1,010 ± 130 |" in page.read_text()
    assert "pip install" in page.read_text(), "the nodes have reported that they are interpreted, although there is a build"


def test_a_file_that_is_no_such_result_is_refused(tmp_path: Path) -> None:
    (tmp_path / "other.json").write_text(json.dumps({"runs": [{"system": "raft"}]}))

    done = CliRunner().invoke(learn, ["--from", str(tmp_path / "other.json")])

    assert (done.exit_code, "bench learn" in done.stderr) == (2, True)


@pytest.mark.slow
@pytest.mark.process
def test_real_nodes_begin_with_the_model_and_take_snapshots_while_they_are_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workers, "LOCK", tmp_path / "lock")
    small = ["--users", "300", "--items", "100", "--batch", "256", "--seconds", "0.5", "--repeat", "1"]

    done = CliRunner().invoke(learn, [*small, "--folder", str(tmp_path), "--json"], catch_exceptions=False)

    assert done.exit_code == 0, done.output
    (run,) = (Run(**fields) for fields in json.loads(done.stdout)["runs"])
    assert (run.users, run.items) == (300, 100)
    assert min(run.learned, run.snapshots, run.digests) > 0
