"""Tests which rows of a table an import sends, with the real reader and the real machine."""

import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from zlib import crc32

import msgpack
import pytest

from node.admin.interactions.options import ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.model import import_records
from node.admin.model.import_plan import ChangedTable, Planner
from node.admin.model.import_records import History
from node.ranking import RankingMachine, commands, queries

pytestmark = pytest.mark.medium

ROOT = Path(__file__).parents[4]
START_S, HOUR_S, DAY_S = 1_767_600_000, 3600, 86_400
DATED = pytest.mark.parametrize("dated", [False, True], ids=["plain", "dated"])


class Cluster:
    """A machine, and the least that an importer must do with a plan."""

    def __init__(self):
        self.machine = RankingMachine()
        self.do(commands.configure())

    def do(self, command):
        result = commands.decode_result(self.machine.apply([command])[0])
        assert result.ok, result.text

    def history(self):
        asked = queries.import_records(), queries.import_counts()
        return History(*(msgpack.unpackb(self.machine.query(query), use_list=False)[1] for query in asked))

    def send(self, source, rows):
        """Returns those of the rows of a source that were not recorded before."""
        before = msgpack.unpackb(self.machine.query(queries.imported(source)))
        for first in range(before, len(rows), commands.MAX_ROWS):
            self.do(commands.import_rows(source, first, *zip(*rows[first : first + commands.MAX_ROWS], strict=True)))
        return rows[before:]

    def imported(self, path, *, again=False, stop_after=None, **options):
        """Returns the user and the item of each row that an import records."""
        with ExitStack() as stack:
            survey = Survey(path, ReadOptions(**options), stack)
            planner = Planner(
                survey.rows,
                name_hash=crc32(path.name.encode()),
                beginning=crc32(survey.fingerprint().encode()),
                options=str(options or ""),
            )
            history, sent = self.history(), []
            for step in (planner.all_rows if again else planner.new_rows)(history, 0).steps:
                for number, part in enumerate(import_records.encode(step.record) if step.record else (), history.parts):
                    self.do(commands.note_import(step.source, part, number))
                sent += self.send(step.source, [*chunk for chunk in step.chunks()][:stop_after])
        return pairs(sent)


@pytest.fixture
def cluster():
    return Cluster()


@pytest.fixture
def log(tmp_path):
    return tmp_path / "log.csv"


def clicks(count, seed=1):
    """Returns rows of (user, item, time) that begin on the day with the number `seed`."""
    rng = Random(seed)
    return [(f"u{rng.randrange(300)}", f"i{rng.randrange(100)}", START_S + seed * DAY_S + 61 * row) for row in range(count)]


def pairs(rows):
    return [row[:2] for row in rows]


def written(path, rows, dated=False):
    def line(user, item, time_s):
        return f"{user},{item},{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M:%S}\n" if dated else f"{user},{item}\n"

    path.parent.mkdir(exist_ok=True)
    path.write_text(("user,item,timestamp\n" if dated else "user,item\n") + "".join(line(*row) for row in rows))
    return path


# A table that has grown


@DATED
@pytest.mark.parametrize("length", [1, 200])
def test_each_night_records_only_what_the_log_has_gained(cluster, log, dated, length):
    nights = [clicks(length, 1), clicks(2, 2), [], clicks(50, 3)]

    sent = [cluster.imported(written(log, [*rows for rows in nights[:night]], dated)) for night in range(1, 5)]

    assert sent == list(map(pairs, nights))


def test_a_log_may_grow_at_both_ends_and_only_the_new_rows_are_sorted(cluster, log, tmp_path):
    older, old, newer = clicks(20, 1), clicks(200, 2), clicks(20, 3)
    cluster.imported(written(log, old[::-1], dated=True))

    sent = cluster.imported(written(tmp_path / "elsewhere.csv", (older + old + newer)[::-1], dated=True))

    assert sent == pairs(older + newer)


def test_a_log_that_repeats_itself_is_found_only_once(cluster, log):
    week = clicks(10)

    sent = [cluster.imported(written(log, week * weeks)) for weeks in (1, 2, 3)]

    assert sent == [pairs(week)] * 3


def test_another_time_zone_is_the_same_log(cluster, log):
    rows = clicks(200)
    cluster.imported(written(log, rows[:190], dated=True))

    sent = cluster.imported(written(log, [(user, item, time_s + 2 * HOUR_S) for user, item, time_s in rows], dated=True))

    assert sent == pairs(rows[190:])


@DATED
def test_a_folder_may_gain_lose_and_extend_files(cluster, tmp_path, dated):
    days = {name: clicks(60, seed) for seed, name in enumerate("abcd")}
    written(tmp_path / "a.csv", days["a"], dated)
    written(tmp_path / "b.csv", days["b"], dated)
    written(tmp_path / "d.csv", days["d"][:40], dated)
    cluster.imported(tmp_path)

    (tmp_path / "a.csv").unlink()
    written(tmp_path / "c.csv", days["c"], dated)
    written(tmp_path / "copy of b.csv", days["b"], dated)
    written(tmp_path / "d.csv", days["d"], dated)

    assert cluster.imported(tmp_path) == pairs(days["c"] + days["d"][40:])


def test_the_files_of_a_folder_are_known_singly_and_concatenated(cluster, log, tmp_path):
    days = [clicks(60, seed) for seed in range(8)]  # their record takes several commands
    for number, rows in enumerate(days[:-1]):
        written(tmp_path / f"days/{number}.csv", rows)
    cluster.imported(tmp_path / "days")

    assert cluster.history().parts > 1
    assert cluster.imported(tmp_path / "days/1.csv") == []
    assert cluster.imported(written(log, [*rows for rows in days[::-1]])) == pairs(days[-1])


# Interruptions and resets


@pytest.mark.parametrize("reached", [0, 70])
def test_an_interrupted_import_is_finished_before_the_new_rows(cluster, log, reached):
    old, new = clicks(200, 1), clicks(20, 2)
    cluster.imported(written(log, old[::-1], dated=True), stop_after=reached)

    assert cluster.imported(written(log, (old + new)[::-1], dated=True)) == pairs(old[reached:] + new)


def test_an_interrupted_import_is_not_finished_in_another_order(cluster, log):
    cluster.imported(written(log, clicks(200)[::-1], dated=True), stop_after=70)

    with pytest.raises(ChangedTable, match="70 of 200 rows"):
        cluster.imported(written(log, clicks(200)[::-1]))


def test_the_rows_that_a_reset_has_undone_are_new_again_even_if_they_have_changed(cluster, log):
    rows = clicks(300)
    cluster.imported(written(log, rows[:200]))
    cluster.do(commands.publish("good"))
    cluster.imported(written(log, rows))

    cluster.do(commands.rollback("good", reset=True))

    assert cluster.imported(written(log, rows[:250] + rows[251:])) == pairs(rows[200:250] + rows[251:])


@pytest.mark.parametrize("part", [b"\x03", b"\x03\x01", b"\x03\x97\x01\x01\x01\x01\xc2\xa0\x91\x90", b"\x01\x97", b"\x02\xc1"])
def test_a_record_that_is_incomplete_or_of_another_program_is_passed_over(cluster, part):
    cluster.do(commands.note_import("other", part, 0))

    assert cluster.history().imports == []


# A table that has changed

CHANGES = {
    "an edited row": lambda rows: [*rows[:150], ("u1", "other", rows[150][2]), *rows[151:]],
    "the first row is gone": lambda rows: rows[1:],
    "a window that has moved": lambda rows: rows[250:] + clicks(250, 2),
    "a window of the newest rows first": lambda rows: clicks(250, 0) + rows[:50],
    "sorted": sorted,
    "grown and sorted": lambda rows: sorted(rows + clicks(100, 2)),
}


@DATED
@pytest.mark.parametrize("change", CHANGES)
def test_a_table_that_has_changed_is_refused(cluster, log, tmp_path, dated, change):
    cluster.imported(written(log, clicks(300), dated))

    with pytest.raises(ChangedTable, match="imported before"):
        cluster.imported(written(tmp_path / "elsewhere.csv", CHANGES[change](clicks(300)), dated))


@DATED
def test_an_edit_of_the_latest_rows_of_a_tiny_log_is_refused(cluster, log, dated):
    rows = clicks(9)
    cluster.imported(written(log, rows[:5], dated))
    cluster.imported(written(log, rows, dated))

    with pytest.raises(ChangedTable):
        cluster.imported(written(log, rows[:7] + rows[8:], dated))


def test_other_columns_of_the_same_file_are_refused(cluster, log):
    log.write_text("user,item,shop\nBen,Alien,north\nCleo,Alien,south\n")
    cluster.imported(log, columns={"item": "shop"})

    with pytest.raises(ChangedTable, match="shop"):
        cluster.imported(log)


def test_again_records_all_rows_once_and_the_log_can_grow_afterwards(cluster, log):
    rows = clicks(300)
    cluster.imported(written(log, rows[:200]))
    written(log, rows[1:250])

    assert cluster.imported(log, again=True, stop_after=9) == pairs(rows[1:10])
    assert cluster.imported(log, again=True) == pairs(rows[10:250])
    assert cluster.imported(log, again=True) == []
    assert cluster.imported(written(log, rows[1:])) == pairs(rows[250:])


# Honest users


def orders_of_regulars(rng):
    """Each of 40 customers comes on most days, always for the same thing, and the export is sorted by customer."""
    return [(f"u{user}", f"i{user % 7}") for user in range(40) if rng.random() < 0.7]


def baskets_of_regulars(rng):
    return [(f"u{user}", f"i{user + item}") for user in rng.sample(range(9), rng.choice((2, 4, 8))) for item in range(12)]


def purchases_of_a_kiosk(rng):
    return [(f"u{rng.randrange(6)}", f"i{rng.randrange(4)}") for _ in range(rng.choice((4, 30, 200)))]


@DATED
@pytest.mark.parametrize("day_of", [orders_of_regulars, baskets_of_regulars, purchases_of_a_kiosk])
def test_the_daily_files_of_a_small_shop_are_all_new(cluster, tmp_path, dated, day_of):
    rng = Random(1)
    for day in range(6):
        rows = [(*pair, START_S + day * DAY_S + 60 * row) for row, pair in enumerate(day_of(rng))]

        assert cluster.imported(written(tmp_path / f"{day}.csv", rows, dated)) == pairs(rows)


def test_the_same_orders_on_another_day_are_new(cluster, log):
    for day in range(3):
        rows = [(user, item, time_s + day * DAY_S) for user, item, time_s in clicks(50)]

        assert cluster.imported(written(log, rows, dated=True)) == pairs(rows)


def test_a_day_of_the_regulars_may_begin_with_all_orders_of_an_earlier_day(cluster, tmp_path):
    orders = clicks(10)
    for day, rows in enumerate((orders[:6] + orders[7:], orders[1:9], orders[:5], orders)):
        assert cluster.imported(written(tmp_path / f"{day}.csv", rows)) == pairs(rows)


@pytest.mark.parametrize("monday", [clicks(2), [("anna", f"i{item}", 0) for item in range(12)]], ids=["two rows", "one basket"])
def test_a_tiny_file_is_not_taken_for_the_beginning_of_another(cluster, tmp_path, monday):
    rows = monday + clicks(3, 2)
    cluster.imported(written(tmp_path / "monday.csv", monday))

    assert cluster.imported(written(tmp_path / "tuesday.csv", rows)) == pairs(rows)


# Imports of 0.8.0

READ_AS_0_8_0 = """
import sys, msgpack
from contextlib import ExitStack
from pathlib import Path
from node.admin.interactions.reader import InteractionFile, ReadOptions, Survey

found = {}
for name, options in {"plain": {}, "sorted": {"columns": {"time": "timestamp"}}, "filtered": {"min_rating": 3.5}}.items():
    with ExitStack() as stack:
        rows = Survey(InteractionFile(Path(sys.argv[1]), ReadOptions(**options), stack), stack).rows
        found[name] = rows.source, [row for chunk in rows.chunks() for row in chunk]
sys.stdout.buffer.write(msgpack.packb(found))
"""


def ratings(path, rows):
    """Writes the newest row first, and gives one star to every third user."""
    path.parent.mkdir(exist_ok=True)
    lines = [f"{user},{item},{1 if int(user[1:]) % 3 == 0 else 5},{time_s}\n" for user, item, time_s in rows]
    path.write_text("user,item,rating,timestamp\n" + "".join(reversed(lines)))
    return path


def liked(rows):
    return [(user, item) for user, item, _ in rows if int(user[1:]) % 3]


@pytest.fixture(scope="module")
def of_0_8_0(tmp_path_factory):
    """The options of an import of `clicks(200)` -> its source and its rows, as the code of that release makes them."""
    archive = subprocess.run(["git", "archive", "a8feb607", "consensus", "node"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("needs a clone with the commit of the release")
    folder = tmp_path_factory.mktemp("released")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
    program = [sys.executable, "-c", READ_AS_0_8_0, ratings(folder / "ratings.csv", clicks(200))]
    return msgpack.unpackb(subprocess.check_output(program, cwd=folder), use_list=False)


@pytest.mark.parametrize("options", ["plain", "sorted", "filtered"])
def test_a_log_that_0_8_0_has_imported_goes_on_from_there(cluster, log, of_0_8_0, options):
    cluster.send(*of_0_8_0[options])
    nights = [clicks(200), clicks(30, 2), clicks(30, 3)]

    sent = [cluster.imported(ratings(log, [*rows for rows in nights[:night]])) for night in range(1, 4)]

    assert sent == [[], liked(nights[1]), liked(nights[2])]


def test_a_log_of_0_8_0_may_have_grown_at_its_end(cluster, log, of_0_8_0):
    cluster.send(*of_0_8_0["plain"])

    assert cluster.imported(ratings(log, clicks(30, 0) + clicks(200))) == liked(clicks(30, 0))


def test_a_file_that_0_8_0_has_imported_is_known_in_a_folder(cluster, tmp_path, of_0_8_0):
    cluster.send(*of_0_8_0["sorted"])
    for day, count in enumerate((30, 200, 30)):
        ratings(tmp_path / f"{day}.csv", clicks(count, day))

    assert cluster.imported(tmp_path) == liked(clicks(30, 0) + clicks(30, 2))


def test_an_import_that_0_8_0_has_begun_is_finished_with_its_rows(cluster, log, of_0_8_0):
    source, rows = of_0_8_0["plain"]
    cluster.send(source, rows[:70])

    assert cluster.imported(ratings(log, clicks(200))) == pairs(rows[70:])


def test_a_log_of_0_8_0_with_new_rows_among_the_old_ones_is_refused(cluster, log, of_0_8_0):
    cluster.send(*of_0_8_0["sorted"])

    with pytest.raises(ChangedTable, match=r"0\.8\.0"):
        cluster.imported(ratings(log, sorted(clicks(200) + clicks(30, 2))))
