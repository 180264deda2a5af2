"""Tests of the measurement of stalls, with an invented /proc and a virtual clock, and once with the real /proc."""

import gc
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
import trio.testing

from sim.check.run.stalls import SAMPLE_US, STALLS_FILE, Sample
from sim.local.stall_meter import SAMPLES_PER_SEARCH, Cores, StallMeter, Threads


def thread(proc: Path, pid: int, tid: int, waited_us: int, children: str = "", ran_us: int = 0) -> None:
    folder = proc / str(pid) / "task" / str(tid)
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "schedstat").write_text(f"{ran_us * 1000} {waited_us * 1000} 5\n")
    (folder / "children").write_text(children)


@pytest.fixture
def two_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: {0, 1})


def steal(proc: Path, *ticks: int, idle: int = 1) -> None:
    cores = "".join(f"cpu{core} 1 1 1 {idle} 1 1 1 {stolen} 0 0\n" for core, stolen in enumerate(ticks))
    (proc / "stat").write_text(f"cpu  2 2 2 2 2 2 2 {sum(ticks)} 0 0\n{cores}intr 1\n")


def measure(proc: Path, *changes: Callable[[trio.testing.MockClock], None]) -> list[Sample]:
    """Watch the descendants of process 1. Between two changes, the meter looks for new threads."""
    clock = trio.testing.MockClock(autojump_threshold=0)
    meter = StallMeter(lambda: [1], lambda: round(clock.current_time() * 1e6), proc)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(meter.run, proc)
            await trio.sleep(SAMPLE_US / 2e6)
            for change in changes:
                change(clock)
                await trio.sleep((SAMPLES_PER_SEARCH + 1) * SAMPLE_US / 1e6)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=clock)
    samples = [Sample(**json.loads(line)) for line in (proc / STALLS_FILE).read_text().splitlines()]
    assert len(samples) > SAMPLES_PER_SEARCH
    return [sample._replace(t=0, all_cpu_us=0) for sample in samples if sample.longest_stall_us or sample.nodes_cpu_us]


def test_a_standstill_of_the_event_loop_is_measured_even_without_proc(tmp_path: Path) -> None:
    assert measure(tmp_path, lambda clock: clock.jump(2)) == [Sample(0, harness_us=2_000_000 - SAMPLE_US // 2)]


@pytest.mark.usefixtures("two_cores")
def test_a_sample_has_the_longest_new_wait_of_one_thread_and_one_core(tmp_path: Path) -> None:
    def totals(relay_us: int, node_us: int, worker_us: int, ticks: int) -> None:
        thread(tmp_path, 1, 1, relay_us, children="2 ")
        thread(tmp_path, 2, 2, node_us, children="3 ")
        thread(tmp_path, 3, 4, worker_us)
        steal(tmp_path, ticks, ticks)

    totals(1000, 2000, 3000, 50)
    tick_us = 1_000_000 // os.sysconf("SC_CLK_TCK")
    assert measure(tmp_path, lambda _: totals(1100, 2200, 3300, 52)) == [Sample(0, 0, 300, 100, 2 * tick_us)]


def test_a_sample_has_the_cpu_time_of_all_nodes_also_from_before_a_new_one_was_found(tmp_path: Path) -> None:
    def run(_: object) -> None:
        thread(tmp_path, 1, 1, 0, children="2 ", ran_us=1010)
        thread(tmp_path, 2, 2, 0, ran_us=2200)
        thread(tmp_path, 2, 3, 0, ran_us=3300)
        thread(tmp_path, os.getpid(), os.getpid(), 0, ran_us=4040)

    thread(tmp_path, 1, 1, 0, children="2 ", ran_us=1000)
    thread(tmp_path, 2, 2, 0, ran_us=2000)
    thread(tmp_path, os.getpid(), os.getpid(), 0, ran_us=4000)
    assert measure(tmp_path, run) == [Sample(0, nodes_cpu_us=200, harness_cpu_us=50), Sample(0, nodes_cpu_us=3300)]


@pytest.mark.usefixtures("two_cores")
def test_only_the_cores_of_the_drill_count_and_only_while_they_are_not_idle(tmp_path: Path) -> None:
    cores, ticks_per_s = Cores(tmp_path), os.sysconf("SC_CLK_TCK")
    steal(tmp_path, 0, 0, 0, idle=0)
    assert cores.usage(now_us=5_000_000) == (0, 0)
    steal(tmp_path, 0, 0, 99, idle=ticks_per_s)
    assert cores.usage(now_us=8_000_000) == (0, 2 * 2_000_000)


@pytest.mark.medium
def test_a_node_that_starts_later_is_watched_and_one_that_ends_is_forgotten(tmp_path: Path) -> None:
    def start(_: object) -> None:
        thread(tmp_path, 1, 1, 0, children="2 ")
        thread(tmp_path, 2, 2, 9000)

    def end(_: object) -> None:
        (tmp_path / "2/task/2/schedstat").write_text("")

    gc.collect()  # or a file of an earlier test may be closed meanwhile
    descriptors = len(os.listdir("/proc/self/fd"))
    assert measure(tmp_path, start, lambda _: thread(tmp_path, 2, 2, 9500), end) == [Sample(0, nodes_us=500)]
    assert len(os.listdir("/proc/self/fd")) == descriptors


@pytest.mark.process
@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="the kernel does not count waits for a CPU")
def test_a_process_that_shares_its_core_waits_for_it_and_a_suspended_one_does_not() -> None:
    cores, waits = os.sched_getaffinity(0), Threads()
    spin = "import time\nwhile time.process_time() < 30: pass"
    os.sched_setaffinity(0, {min(cores)})
    try:
        with subprocess.Popen([sys.executable, "-c", spin]) as child:
            try:
                waits.watch([f"/proc/{child.pid}/task/{child.pid}"])
                while not waits.usage().longest_wait_us:
                    assert child.poll() is None
                child.send_signal(signal.SIGSTOP)
                os.waitpid(child.pid, os.WUNTRACED)
                waits.usage()
                assert sum(waits.usage().longest_wait_us for _ in range(20_000)) == 0
            finally:
                child.kill()
    finally:
        os.sched_setaffinity(0, cores)
        waits.close()
