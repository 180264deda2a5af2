"""Tests of benchmarks with a user's protocol, and of the table that compares protocols."""

import json
import re
from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

import pytest
from bench_results import MACHINE, SETTINGS
from click.testing import CliRunner, Result

from consensus import wire
from node.io.config import plugins
from sim.bench import protocols
from sim.bench.page import SPEED_SECTION, with_section
from sim.bench.results import Run
from sim.bench.scale import measure_scale
from sim.bench.wan.results import WanRun
from sim.cli.bench import command, throughput
from sim.cli.launch import _measures_plugin
from sim.examples import paxos

PAXOS, FIXED = "sim.examples.paxos:Paxos", "sim.examples.fixed_leader:FixedLeader"
STEADY = ("--jitter", "0", "--outliers", "0", "--seconds", "1", "--rate", "4", "--repeat", "1", "--client", "eu-west-1")


def bench(*words: str | Path) -> Result:
    return CliRunner().invoke(command.main, [str(word) for word in words])


def test_across_regions_paxos_and_a_changed_copy_of_it_take_as_long_as_raft(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "copied_paxos.py").write_bytes(Path(paxos.__file__).read_bytes())
    monkeypatch.syspath_prepend(tmp_path)
    done = bench("wan", "--protocol", f"raft,{PAXOS}", "--protocol", "copied_paxos:Paxos", *STEADY, "--json")
    assert done.exit_code == 0, done.output
    medians = {run["protocol"]: run["p50_ms"] for run in json.loads(done.stdout)["runs"]}
    assert medians == dict.fromkeys(("raft", PAXOS, "copied_paxos:Paxos"), medians["raft"])
    plugins.protocol(PAXOS)
    assert wire.decode(wire.encode(paxos.Probe(3))) == paxos.Probe(3)


def test_a_protocol_whose_timeouts_cannot_be_set_is_measured_with_a_note() -> None:
    done = bench("wan", "--protocol", FIXED, *STEADY)
    assert done.exit_code == 0, done.output
    assert "has no method set_timeouts" in done.stderr


def test_paxos_needs_two_messages_for_each_follower_and_entry() -> None:
    found = measure_scale(9, 20, protocol=PAXOS)
    assert (found.protocol, found.messages_per_entry) == (PAXOS, pytest.approx(16, abs=2))


@pytest.mark.simulation
def test_raft_is_simulated_with_as_many_nodes_as_it_can_have() -> None:
    problems: list[str] = []
    assert [one.nodes for one in throughput._simulate(["raft"], (3, 9, 25, 51, 201), problems)] == [3, 9, 25, 31]
    assert not problems


@pytest.mark.parametrize(
    ("words", "text"),
    [
        *(((name, "--protocol", "nowhere:Mine"), "cannot import nowhere") for name in ("throughput", "recovery", "wan")),
        (("protocols", "--protocol", "paxos"), "give your own as module:Class"),
        (("failover", "--protocol", FIXED), "cannot fail over: when its leader is killed, the protocol needs n1"),
        (("throughput", "--protocol", "every_node_needed:EVERY_NODE", "--nodes", "4", "--dark"), "needs 4 of 4 nodes"),
    ],
)
def test_what_a_protocol_cannot_do_is_refused_before_anything_is_measured(words: tuple[str, ...], text: str) -> None:
    done = bench(*words)
    assert done.exit_code == 2
    assert text in done.stderr


def run(system: str, load: object, **values: Any) -> Run:
    empty: dict[str, Any] = {field.name: "" if field.type is str else 1 for field in fields(Run)}
    return Run(**empty | {"system": system, "load": str(load)} | values)


def test_the_table_has_means_of_valid_runs_and_a_dash_for_what_was_not_measured() -> None:
    runs = [
        run("raft", protocols.FULL, per_s=2000, server_cores=1),
        run("raft", protocols.FULL, per_s=5, void="the client was too slow"),
        run("raft", protocols.FAILOVER, longest_gap_ms=150),
        run(PAXOS, protocols.ONE, p50_ms=2),
    ]
    wan = [
        WanRun(
            protocol=PAXOS,
            regions="a;b",
            client=client,
            seed=1,
            acknowledged=9,
            failed=0,
            p50_ms=median,
            p90_ms=0,
            p99_ms=0,
            max_ms=0,
            machine="",
        )
        for client, median in (("a", 10), ("b", 30))
    ]
    columns, rows = protocols.table(("raft", PAXOS), protocols.rows(("raft", PAXOS), runs, wan))
    assert columns == ["figure", "raft", "Paxos"]
    expected = [["2,000", "-"], ["500.0", "-"], ["-", "2.00"], ["150.0", "-"], ["-", "10.00"], ["-", "20.00"]]
    assert [row[1:] for row in rows] == expected
    assert list(protocols.labels(("a:Mine", "b:Mine")).values()) == ["a:Mine", "b:Mine"]


@pytest.mark.simulation
def test_a_page_with_a_section_on_speed_gets_no_second_value_for_a_load(tmp_path: Path) -> None:
    for name in ("reference", "images"):
        (tmp_path / name).mkdir()
    page, stored = tmp_path / "reference/page.md", tmp_path / "result.json"
    runs = []
    for system, per_s, p50_ms in (("raft", 8000.0, 2.0), (PAXOS, 4000.0, 3.0), ("bft", 1000.0, 9.0)):
        runs.append(run(system, protocols.FULL, per_s=per_s))
        runs.append(run(system, protocols.ONE, p50_ms=p50_ms))
        runs.append(run(system, protocols.FAILOVER, longest_gap_ms=150.0))
    empty = {"wan": [], "method": "", "environment": MACHINE, "settings": SETTINGS, "machines": {}, "notes": [], "problems": []}
    stored.write_text(json.dumps({**empty, "protocols": ["raft", PAXOS, "bft"], "runs": [asdict(one) for one in runs]}))

    assert bench("protocols", "--from", stored, "--page", page).exit_code == 0
    assert "| 8,000 | 4,000 | 1,000 |" in page.read_text()

    page.write_text(with_section(page, SPEED_SECTION, "the speed of Raft and BFT"))
    assert bench("protocols", "--from", stored, "--page", page).exit_code == 0
    rows = re.findall(r"^\| [^|]* (\|.*\d.*\|)$", page.read_text(), re.M)
    assert rows == ["| 1 | 0.5 | 0.125 |", "| 1 | 1.5 | 4.5 |", "| 150 | 150 | 150 |"]
    assert "updates/s" not in (tmp_path / "images/benchmarks-protocols.svg").read_text()


@pytest.mark.process
def test_real_nodes_of_paxos_fill_their_column_and_the_page_can_be_written_again(tmp_path: Path) -> None:
    for name in ("reference", "images"):
        (tmp_path / name).mkdir()
    page, result = tmp_path / "reference/page.md", tmp_path / "result.json"
    done = bench("protocols", "--protocol", PAXOS, "--seconds", "1.5", "--repeat", "1", "--out", result, "--page", page)
    assert done.exit_code == 0, done.output
    found = json.loads(result.read_text())
    assert [one["load"] for one in found["runs"]] == [str(load) for load in (protocols.ONE, protocols.FULL, protocols.FAILOVER)]
    assert len(found["wan"]) == 5
    written = page.read_text()
    assert "| figure | Paxos |" in written
    assert "Paxos" in (tmp_path / "images/benchmarks-protocols.svg").read_text()
    page.unlink()
    assert bench("protocols", "--from", result, "--page", page).exit_code == 0
    assert page.read_text() == written


@pytest.mark.parametrize(
    ("line", "interpreted"),
    [
        ("protocols", True),
        ("protocols --protocol raft,bft", False),
        ("wan --protocol=raft,a:B", True),
        ("scale --protocol raft --protocol a:B", True),
        ("throughput --engine tcp://127.0.0.1:1", False),
    ],
)
def test_a_run_with_a_users_protocol_uses_no_compiled_modules(line: str, interpreted: bool) -> None:
    assert _measures_plugin(line.split()) == interpreted
