"""Tests of the benchmark `serve`."""

import json
import socket
import threading
import time
from dataclasses import asdict, replace
from itertools import repeat
from pathlib import Path

import pytest
from bench_results import MACHINE
from click.testing import CliRunner

from sim.bench import workers
from sim.bench.loads import Load, LoadRecorder
from sim.bench.sections import Conditions
from sim.bench.serve import generator, results
from sim.bench.serve.generator import DEGRADED, Stream
from sim.bench.serve.results import DARK, NUMPY, OWN, SAME, SINGLE, Limit, Run, ServingResults
from sim.cli.bench.serve import serve

RUN = Run(
    system=OWN,
    items=100,
    connections=16,
    offered_per_s=0,
    answers_per_s=300.0,
    p50_ms=1.0,
    p99_ms=2.0,
    counted=90,
    degraded=6,
    errors={"status 503": 4},
    learned_per_s=1000,
    server_cores=1.0,
    generator_cores=0.2,
    void="",
)


@pytest.mark.medium
def test_only_whole_responses_with_the_mark_count_and_waiting_is_latency(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generator, "DRAIN_S", 30.0)
    replies = [(200, b"good"), (200, b"poor"), (503, b"good"), (200, b"good")]
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def answer() -> None:
            with listener.accept()[0] as connection:
                for status, body in replies:
                    connection.recv(1)
                    connection.sendall(b"HTTP/1.1 %d X\r\ncontent-length: 4\r\n\r\n%b" % (status, body[:2]))
                    time.sleep(0.3)
                    connection.sendall(body[2:])

        server = threading.Thread(target=answer, daemon=True)
        server.start()
        recorder = LoadRecorder(Load(rate=4), time.perf_counter(), 0, 0.9)
        generator.drive([Stream(recorder, [listener.getsockname()[1]], repeat(b"?"), b"good")])
    assert recorder.errors == {DEGRADED: 1, "status 503": 1}
    first, last = recorder.latencies
    assert first >= 0.3
    assert last >= 4 * 0.3 - 0.75, "it counts from the planned start"


def test_the_table_has_ratios_and_names_what_was_not_run() -> None:
    others = [replace(RUN, system=SINGLE, answers_per_s=450.0), replace(RUN, system=SAME, answers_per_s=200.0)]
    serving = ServingResults([RUN, *others], [Limit(100, 600.0)])
    own, _, same, numpy, limit = serving.closed_rows()
    assert (own[6], same[3:5], numpy[2], limit[3:5]) == ("10.0%", ("1.50", "2.25"), "not run", ("0.50", "0.75"))
    assert not serving.problems()
    assert len(ServingResults([replace(RUN, counted=0, learned_per_s=0)]).problems()) == 2


def test_the_section_has_the_closed_loops_and_leaves_the_open_ones_to_the_plot() -> None:
    runs = [RUN, replace(RUN, system=SAME, answers_per_s=200.0), replace(RUN, system=DARK, connections=0, offered_per_s=50)]

    text = results.render(ServingResults(runs, [Limit(100, 600.0)]), Conditions(machine=MACHINE, repetitions=1), "plot.svg")

    rows = [line.split(" | ")[1:4] for line in text.splitlines() if line.startswith("|")]
    assert rows[2:] == [[OWN, "300", "1"], [SAME, "200", "1.5"], [results.LIMIT, "600", "n/a"]]
    assert "10.0%" in text, "the share of our requests that did not count"


def test_a_file_that_is_no_such_result_is_refused(tmp_path: Path) -> None:
    (tmp_path / "other.json").write_text(json.dumps({"runs": [asdict(RUN)]}))
    done = CliRunner().invoke(serve, ["--from", str(tmp_path / "other.json")])
    assert (done.exit_code, "is not a result of `bench serve`" in done.stderr) == (2, True)


@pytest.mark.process
def test_all_systems_are_measured_and_the_page_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workers, "LOCK", tmp_path / "lock")
    for folder in ("images", "reference"):
        (tmp_path / folder).mkdir()
    page, out = tmp_path / "reference/page.md", tmp_path / "result.json"
    small = ["--items", "500", "--rate", "100", "--seconds", "0.2", "--repeat", "1", "--folder", str(tmp_path)]
    done = CliRunner().invoke(serve, [*small, "--page", str(page), "--out", str(out), "--json"], catch_exceptions=False)
    assert "runs" in done.stdout, done.output
    serving = ServingResults.read(json.loads(done.stdout))
    assert {(run.system, run.connections) for run in serving.runs} == {
        *((system, connections) for system in (OWN, SINGLE, SAME, NUMPY) for connections in (1, 16)),
        (OWN, 0), (SAME, 0), (DARK, 0),
    }  # fmt: skip
    assert {OWN, SINGLE, SAME, NUMPY} <= {run.system for run in serving.runs if run.counted}
    written = page.read_text()
    assert results.LIMIT in written
    assert DARK in (tmp_path / "images/benchmarks-serve.svg").read_text()
    page.unlink()
    CliRunner().invoke(serve, ["--from", str(out), "--page", str(page)], catch_exceptions=False)
    assert page.read_text() == written
