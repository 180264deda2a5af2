"""Short ways to command and ask a ranking machine."""

from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.answering.rows import decode_rows
from node.ranking.batches import observe_batches


def model(rules: int = 3, **settings: int) -> RankingMachine:
    return do(RankingMachine(), commands.configure(ModelSettings(**settings), rules=rules))


def do(machine: RankingMachine, *batch: bytes) -> RankingMachine:
    """Apply commands that must succeed."""
    assert [result.text for result in map(commands.decode_result, machine.apply(batch)) if not result.ok] == []
    return machine


def result_of(machine: RankingMachine, command: bytes) -> commands.Result:
    return commands.decode_result(machine.apply([command])[0])


def observe(machine: RankingMachine, rows) -> None:
    do(machine, *observe_batches(list(rows)))


def in_commands(command, ids) -> list[bytes]:
    ids = list(ids)
    return [command(ids[start : start + commands.MAX_ROWS]) for start in range(0, len(ids), commands.MAX_ROWS)]


def listing(items) -> list[bytes]:
    """Returns commands that create items."""
    return in_commands(commands.upsert_items, [(item, None, None) for item in items])


def stats(machine: RankingMachine) -> dict:
    return queries.decode_stats(machine.query(queries.stats()))


def ranking(machine: RankingMachine, user, k: int = 10, candidates=None, **options) -> queries.Ranking:
    return queries.decode_ranking(machine.query(queries.rank(user, k, candidates, **options)))


def page(machine: RankingMachine, table: str, version: str = "live", first: int = 0):
    return decode_rows(machine.query(queries.rows(table, version, first, details=True)))


def ids(machine: RankingMachine, table: str, version: str = "live") -> list:
    found, first = [], 0
    while True:
        rows = page(machine, table, version, first)
        found, first = found + rows.ids, rows.next
        if first == rows.total:
            return found


def restored(machine: RankingMachine) -> RankingMachine:
    copy = RankingMachine()
    copy.restore(machine.snapshot())
    return copy
