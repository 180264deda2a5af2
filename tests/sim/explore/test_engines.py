"""Tests that batches give the same results on local processes and on a dask.distributed cluster, and that an unusable engine
gives a clear error."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sim.engine import EngineError
from sim.engine.sources import OtherSources
from sim.explore import worker
from sim.explore.campaign import Campaign, run
from sim.explore.request import Request
from sim.explore.summary import Summary
from sim.explore.swarm import Options

pytestmark = pytest.mark.process

CAMPAIGN = Campaign(Request(Options(nodes=3, clients=2)), 6, first=200)
ENDLESS = """
import time
from sim.explore import worker
from sim.virtual.oracles.oracle import Oracle

worker.LIMIT_S = 0.5

class Endless(Oracle):
    name = "endless"

    def applied(self, host, index, chain):
        end = time.monotonic() + 20
        while time.monotonic() < end:
            pass
        raise TimeoutError("nothing has stopped this run")
"""


def quiet(_now: Any) -> None:
    """Shows no progress."""


def outcome(summary: Summary) -> tuple[Any, ...]:
    return summary.hashes, summary.faults(), summary.marks, summary.operations


@pytest.fixture(scope="module")
def by_processes() -> tuple[Any, ...]:
    with worker.processes(2, CAMPAIGN.request) as engine:
        return outcome(run(CAMPAIGN, engine, quiet))


@pytest.fixture(scope="module")
def scheduler() -> Iterator[str]:
    distributed = pytest.importorskip("distributed", reason="the optional extra `cluster` is not installed")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # warnings of other projects
        with distributed.LocalCluster(
            n_workers=1, threads_per_worker=2, processes=True, dashboard_address=None, silence_logs=50
        ) as cluster:
            yield cluster.scheduler_address


def test_one_process_and_two_give_the_same_results(by_processes: tuple[Any, ...]) -> None:
    with worker.processes(1, CAMPAIGN.request) as engine:
        assert outcome(run(CAMPAIGN, engine, quiet)) == by_processes
    assert len(by_processes[0]) == CAMPAIGN.seeds


@pytest.mark.filterwarnings("default")
def test_a_cluster_gives_the_same_results_as_processes(by_processes: tuple[Any, ...], scheduler: str) -> None:
    with worker.cluster(scheduler, CAMPAIGN.request) as engine:
        assert engine.slots == 2
        assert outcome(run(CAMPAIGN, engine, quiet)) == by_processes


@pytest.mark.filterwarnings("default")
def test_a_cluster_whose_workers_run_other_code_is_refused(scheduler: str) -> None:
    with worker.cluster(scheduler, CAMPAIGN.request) as engine:
        engine.code = "0" * 16
        with pytest.raises(OtherSources, match="bring it to the same commit"):
            run(CAMPAIGN, engine, quiet)


@pytest.mark.filterwarnings("default")
def test_the_time_limit_works_on_a_cluster(scheduler: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "endless.py").write_text(ENDLESS)
    monkeypatch.syspath_prepend(tmp_path)
    campaign = Campaign(Request(Options(oracles=("endless:Endless",))), 1)
    with worker.cluster(scheduler, campaign.request) as engine:
        [failure] = run(campaign, engine, quiet).failures
    assert (failure.oracle, failure.text) == ("hangs", "the run was stopped after 0.5 s of processor time")


def test_the_error_without_the_optional_extra_names_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)
    with pytest.raises(EngineError, match="extra `cluster`"), worker.cluster("tcp://127.0.0.1:1", Request()):
        pass


@pytest.mark.parametrize("address", ["127.0.0.1:1", "nonsense://x"])
@pytest.mark.filterwarnings("default")
def test_an_address_where_no_scheduler_answers_is_refused(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("distributed", reason="the optional extra `cluster` is not installed")
    monkeypatch.setattr("sim.engine.client.TIMEOUT", "300ms")
    with pytest.raises(EngineError, match="no scheduler answers"), worker.cluster(address, Request()):
        pass
