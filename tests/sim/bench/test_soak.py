"""Tests of the soak test: it notices leaks and a cluster that does not work, and has no leak of its own."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio.testing

from node.io.client.client import ClientError
from sim.bench import soak
from sim.bench.loads import Load, LoadRecorder
from sim.bench.systems.system import BenchError
from sim.local.results import ProcessExit


def hour(change: Callable[[soak.Sample], soak.Sample] = lambda sample: sample) -> soak.Soak:
    """Returns the result of an hour without growth, in which n2 uses most of everything. `change` is applied to each sample."""
    sizes = {"client": 1, "n1": 1, "n2": 10}
    flat = [
        soak.Sample(at, name, 1000 * size, 20 * size, 500 * size) for at in range(0, 3600, 10) for name, size in sizes.items()
    ]
    return soak.Soak(seconds=3600.0, samples=[change(sample) for sample in flat])


@pytest.mark.parametrize("figure", ["memory_bytes", "open_files"])
@pytest.mark.parametrize("name", ["client", "n1"])
def test_a_leak_of_one_process_is_found_although_another_one_uses_more(name: str, figure: str) -> None:
    def leak(sample: soak.Sample) -> soak.Sample:
        grown: dict[str, Any] = {figure: int(getattr(sample, figure) * (1 + sample.at_s / 3600))}
        return replace(sample, **grown) if sample.node == name else sample

    assert hour().problems() == []
    (problem,) = hour(leak).problems()
    assert problem.startswith(f"{figure.replace('_', ' ')} of {name}, median: grew from")


def test_a_higher_peak_is_found_and_the_first_quarter_does_not_count() -> None:
    def peak_at(at_s: int) -> list[str]:
        return hour(lambda one: replace(one, disk_bytes=7000) if (one.node, one.at_s) == ("n1", at_s) else one).problems()

    assert peak_at(3000) == ["disk bytes of any node, highest: grew from 5,000 to 7,000"]
    assert peak_at(100) == []


def test_a_cluster_that_does_not_work_fails_although_nothing_grows(tmp_path: Path) -> None:
    result = replace(hour(), errors={"no answer": 1000}, longest_gap_s=1800.0, disagreement="n2 is behind")
    assert result.problems() == ["1,000 updates failed: no answer", "no update was acknowledged for 1800.0 s", "n2 is behind"]
    soak.plot(result, tmp_path / "soak.svg", "the caption")
    assert "the caption" in (tmp_path / "soak.svg").read_text(encoding="utf-8")


async def test_one_domain_never_loses_power(autojump_clock: trio.testing.MockClock) -> None:
    calls = []

    async def note(op: Callable[..., object], domain: str, **_: Any) -> None:
        calls.append(f"{op.__name__} {domain}")

    result = soak.Soak(seconds=100.0)
    await soak._cut(SimpleNamespace(aask=note), "ABC", 20.0, 100.0, result)  # type: ignore[arg-type]
    assert calls == ["cut B", "restore B", "cut C", "restore C", "silence A", "unsilence A", "cut B", "restore B"]
    assert (result.power_cuts, result.network_cuts) == (3, 1)


@pytest.mark.parametrize(
    ("of_n2", "until", "told"),
    [
        ({"chain": "b"}, 5, ""),
        ({"chain": "b"}, 99, "n2 is at entry 7 (b)"),
        ({"quarantined": "diverged"}, 99, "quarantined: diverged"),
    ],
)
async def test_after_the_load_all_nodes_must_reach_the_same_log(
    autojump_clock: trio.testing.MockClock, of_n2: dict[str, str], until: float, told: str
) -> None:
    async def status(node: str) -> dict[str, Any]:
        differs = node == "n2" and trio.current_time() < until
        return {"node": node, "chain": "a", "applied_index": 7, "quarantined": None, **(of_n2 if differs else {})}

    found = await soak._compare_nodes(SimpleNamespace(status=status), ["n1", "n2"])  # type: ignore[arg-type]
    assert told in found
    assert bool(found) == bool(told)


async def test_the_client_forgets_the_latencies_of_a_long_test(autojump_clock: trio.testing.MockClock) -> None:
    async def status(op: Callable[..., object]) -> SimpleNamespace:
        recorder.latencies.extend([0.1] * 1000)
        return SimpleNamespace(nodes={})

    recorder = LoadRecorder(Load(1), 0.0, 0.0, 3600.0)
    with trio.move_on_after(100):
        await soak._sample(
            SimpleNamespace(data_folders=dict),  # type: ignore[arg-type]
            SimpleNamespace(aask=status),  # type: ignore[arg-type]
            recorder,
            soak.Soak(seconds=3600.0),
            lambda _: None,
        )
    assert len(recorder.latencies) == 1000


async def test_a_long_test_takes_fewer_samples_and_notices_at_once_that_a_node_has_crashed(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def status(op: Callable[..., object]) -> SimpleNamespace:
        phase = "running" if trio.current_time() < 995 else "exited"
        ending = ProcessExit(code=1, at_us=0, expected=False, tail=["out of memory"], all_gone=True)
        return SimpleNamespace(nodes={"n2": SimpleNamespace(pid=None, phase=phase, last_exit=ending)})

    result = soak.Soak(seconds=100.0 * soak.MAX_SAMPLES)
    cluster: Any = SimpleNamespace(data_folders=dict, aask=status)
    with pytest.raises(BenchError, match=r"(?s)after 995 s, node n2 .*out of memory"):
        await soak._sample(cluster, cluster, LoadRecorder(Load(1), 0.0, 0.0, 1.0), result, lambda _: None)
    assert len(result.samples) == 10


def test_an_error_in_a_task_is_not_hidden_in_an_exception_group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stopped = []

    async def fail() -> None:
        raise ClientError("no node answers")

    async def failing_load(*_: Any) -> None:
        async with trio.open_nursery() as outer, trio.open_nursery() as inner:
            inner.start_soon(fail)
            outer.start_soon(trio.sleep_forever)

    monkeypatch.setattr(soak.layout, "create", lambda *_, **__: SimpleNamespace(folder=tmp_path))
    monkeypatch.setattr(soak.control, "start", lambda *_, **__: None)
    monkeypatch.setattr(soak, "Control", lambda _: SimpleNamespace(down=lambda: stopped.append(True)))
    monkeypatch.setattr(soak, "_soak", failing_load)
    with pytest.raises(ClientError, match="no node answers"):
        soak.run(1.0, 1.0, tmp_path, lambda _: None)
    assert stopped == [True]
