"""Tests that a leader holds an import back while a snapshot or a digest keeps many old rows, and that nothing else waits."""

from dataclasses import replace

import pytest
from replica_bench import QUIET, Bench

from consensus.core import EntryKind, Refusal, RefusalCode
from node.protocol import Code
from node.ranking import RankingMachine, commands, machine
from node.replica.replica import BULK_PAUSE_US
from node.requests.writes import BLOCK_BYTES
from node.state.blocks import commands_group, decode_block

IDS = list(range(250))
IMPORT = commands.import_rows("file", 0, IDS, IDS)
OBSERVE = commands.observe_columns(IDS, IDS)


@pytest.fixture(autouse=True)
def small_models_count(monkeypatch):
    monkeypatch.setattr(machine, "KEPT_BYTES", 0)


def submit(bench, command, size=100):
    bench.replica.writes.add_group(commands_group(1, 0, [1], [command]), size, "client", 0, 1, [1])
    return bench.turn()


def proposed(bench):
    return [group[4][0] for _, block in bench.core.proposed for group in decode_block(block)]


def importing(reader="snapshot", *, overwritten=True):
    """Returns a leader that has just proposed a command of an import, while a snapshot or a digest is unfinished."""
    bench = Bench(replace(QUIET, digest_parts=1), RankingMachine())
    bench.lead()
    bench.state.machine.apply([OBSERVE])
    if reader == "snapshot":
        bench.replica.set_battery(True)  # requests a snapshot
        bench.commit()
    else:
        bench.commit(kind=EntryKind.DIGEST)
    if overwritten:
        bench.state.machine.apply([OBSERVE])
    bench.now += BULK_PAUSE_US
    submit(bench, IMPORT)
    bench.core.proposed.clear()
    return bench


@pytest.mark.parametrize("reader", ["snapshot", "digest"])
def test_an_import_waits_for_one_pause_while_many_old_rows_are_kept(reader):
    bench = importing(reader)
    end = bench.now + BULK_PAUSE_US

    submit(bench, IMPORT)
    seen = []
    for bench.now in (end - 1, end):
        bench.turn()
        seen.append(proposed(bench))

    assert seen == [[], [IMPORT]]


def test_the_replica_sleeps_until_the_end_of_the_pause():
    bench = importing()

    submit(bench, IMPORT)

    assert bench.replica.holds_bulk_load
    assert bench.replica.idle_until(bench.now) == bench.now + BULK_PAUSE_US


def test_an_import_goes_on_as_soon_as_the_snapshot_is_written():
    bench = importing()
    submit(bench, IMPORT)

    bench.finish_all()

    assert proposed(bench) == [IMPORT]
    assert not bench.replica.holds_bulk_load


def test_an_import_does_not_wait_while_few_old_rows_are_kept():
    bench = importing(overwritten=False)

    submit(bench, IMPORT)

    assert proposed(bench) == [IMPORT]


def test_another_write_does_not_wait_and_keeps_its_place_behind_the_import():
    bench = importing()
    submit(bench, IMPORT)

    submit(bench, OBSERVE)

    assert proposed(bench) == [IMPORT, OBSERVE]


def test_only_a_limited_number_of_bytes_waits():
    bench = importing()
    submit(bench, IMPORT, size=BLOCK_BYTES)

    submit(bench, IMPORT)

    assert proposed(bench) == [IMPORT, IMPORT]


def test_a_waiting_import_is_refused_at_once_when_another_node_leads():
    bench = importing()
    submit(bench, IMPORT)
    bench.core.refusal = Refusal(RefusalCode.NOT_LEADER, "n2 leads", "n2")

    effects = bench.follow("n2")

    assert [message.code for _, message in effects.clients] == [Code.NOT_LEADER]
