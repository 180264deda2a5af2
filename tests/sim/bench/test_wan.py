"""Tests of the benchmark `wan`: its latencies agree with calculations by hand, and its network behaves as described."""

import csv
import json
from itertools import product
from pathlib import Path
from statistics import fmean
from typing import Any

import pytest
from click.testing import CliRunner

from sim.bench.reproduce import geography, regions
from sim.bench.wan.network import Conditions, Network
from sim.bench.wan.simulation import Setup, Simulation
from sim.cli.bench import command
from sim.scenario.regions import ROUND_TRIPS_MS

STEADY = ("--jitter", "0", "--outliers", "0", "--seconds", "2", "--rate", "4")
PAIR = {"a": "a", "b": "b"}


def uniform(names: str, milliseconds: float) -> geography.RoundTrips:
    """Returns equal round trips between regions whose names are single letters. Within a region, messages take no time."""
    return {(a, b): 0.0 if a == b else milliseconds for a, b in product(names, repeat=2)}


def wan(*arguments: str) -> Any:
    done = CliRunner().invoke(command.main, ["wan", "--json", *arguments])
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_raft_takes_the_way_to_the_leader_a_round_trip_to_the_nearest_majority_a_sync_and_the_way_back(
    seed: str, tmp_path: Path
) -> None:
    table = {
        "leader": {"leader": 2, "near": 20, "far": 100},
        "near": {"leader": 30, "near": 2, "far": 70},
        "far": {"leader": 120, "near": 70, "far": 2},
    }
    (tmp_path / "pings.json").write_text(json.dumps({"data": table}), encoding="utf-8")
    cluster = ("--protocol", "raft", "--regions", "leader,near,far", "--latencies", str(tmp_path / "pings.json"))
    found = wan(*cluster, *STEADY, "--sync-ms", "3", "--repeat", "1", "--seed", seed)
    commit = 10 + 3 + 15  # the leader's own sync happens meanwhile
    expected = {"leader": 1 + commit + 1, "near": 15 + commit + 10, "far": 60 + commit + 50}
    assert {run["client"]: (run["p50_ms"], run["max_ms"], run["acknowledged"]) for run in found["runs"]} == {
        client: (time, time, 8) for client, time in expected.items()
    }


def test_bft_takes_a_batch_two_rounds_of_proposal_and_votes_and_the_reply_of_a_second_member() -> None:
    # The time-out is so long that no empty block is proposed between the updates.
    setup = Setup(tuple("abcd"), Conditions(uniform("abcd", 20)), rate=2, duration_us=8_000_000, sync_us=1, timeout_us=60_000_000)
    latencies, failed = Simulation(setup, "bft", "a", 1).run()
    assert (len(latencies), failed) == (16, 0)
    assert max(latencies) == pytest.approx(6 * 10_000, abs=20)
    assert min(latencies) >= 5 * 10_000  # the batch needs no message if the client's member leads the round


@pytest.mark.medium
def test_updates_are_sent_again_after_a_change_of_the_leader_and_the_outage_counts_as_latency() -> None:
    conditions = Conditions(uniform("abc", 20), outliers=0.02, outlier_us=400_000)
    setup = Setup(tuple("abc"), conditions, rate=20, duration_us=10_000_000, sync_us=1000, timeout_us=100_000)
    latencies, failed = Simulation(setup, "raft", "a", 1).run()
    assert (len(latencies), failed) == (200, 0)
    assert max(latencies) > 400_000


def test_jitter_adds_its_share_on_average_and_never_makes_a_message_faster() -> None:
    network = Network(Conditions(uniform("ab", 100), jitter=0.1), PAIR, 1)
    delays = [network.delay_us("a", "b", second * 1_000_000) for second in range(2000)]
    assert min(delays) >= 50_000
    assert fmean(delays) == pytest.approx(55_000, abs=500)


def test_asymmetry_keeps_the_round_trip() -> None:
    network = Network(Conditions(uniform("ab", 100), asymmetry=0.2), PAIR, 1)
    assert {network.delay_us("a", "b", 0), network.delay_us("b", "a", 0)} == {40_000, 60_000}


def test_an_outlier_delays_the_messages_behind_it() -> None:
    network = Network(Conditions(uniform("ab", 100), outliers=0.01, outlier_us=200_000), PAIR, 1)
    sent = range(0, 20_000_000, 10_000)
    arrivals = [now + network.delay_us("a", "b", now) for now in sent]
    delays = [arrival - now for arrival, now in zip(arrivals, sent, strict=True)]
    assert arrivals == sorted(arrivals)
    assert 10 <= delays.count(250_000) <= 30
    assert 240_000 in delays


def test_the_built_in_round_trips_cover_the_ten_regions_and_both_directions_are_alike() -> None:
    assert set(ROUND_TRIPS_MS) == regions.REGIONS
    for a, b in product(ROUND_TRIPS_MS, repeat=2):
        assert ROUND_TRIPS_MS[a][b] == pytest.approx(ROUND_TRIPS_MS[b][a], abs=3)


def test_the_output_states_settings_machine_and_confidence_intervals(tmp_path: Path) -> None:
    arguments = ["wan", "--client", "sa-east-1", "--seconds", "1", "--rate", "4", "--repeat", "2"]
    files = [f"--out={tmp_path}/wan.{ending}" for ending in ("json", "csv", "svg")]
    done = CliRunner().invoke(command.main, [*arguments, *files])
    assert done.exit_code == 0, done.output
    assert "client in raft p50 ms raft p99 ms bft p50 ms bft p99 ms sa-east-1" in " ".join(done.stdout.split())
    assert "repetition 2 of 2" in done.stderr
    found = json.loads((tmp_path / "wan.json").read_text(encoding="utf-8"))
    assert all(one["p50_ms"]["low"] < one["p50_ms"]["mean"] < one["p50_ms"]["high"] for one in found["figures"])
    with (tmp_path / "wan.csv").open() as file:
        rows = [(row["seed"], row["protocol"], row["machine"]) for row in csv.DictReader(file)]
    assert rows == list(product("12", ("raft", "bft"), found["machines"]))
    for text in (done.stdout, (tmp_path / "wan.svg").read_text(encoding="utf-8")):
        assert all(word in text for word in ("cloudping.co", "repetitions", "python", "confidence"))


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (["--regions", "us-east-1,mars"], 2, "has no region mars; its regions are: ap-northeast-1, ap-northeast-2"),
        (["--client", "mars"], 2, "has no region mars"),
        (["--regions", ""], 2, "must name 1 to 64 regions"),
        (["--latencies", __file__], 2, "has no table of round trips"),
        (["--out", "x.png"], 2, "must end in .json"),
        (["--protocol", "raft", "--timeout-ms", "10", "--repeat", "1"], 1, "no leader was elected; try a longer --timeout-ms"),
    ],
)
def test_unusable_options_are_reported(arguments: list[str], code: int, words: str) -> None:
    done = CliRunner().invoke(command.main, ["wan", *arguments])
    assert done.exit_code == code, done.output
    assert words in done.stderr
