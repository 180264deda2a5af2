"""Orders with a line for each product. Many shops write an order's status, date and customer only in its first line."""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from node.admin.interactions import columns
from node.admin.tables.table import Cell, Table

SAMPLE_ROWS: Final = 2000
_NAMES_OF_ORDERS: Final = ("orderid", "ordernumber", "name")
_RARELY_FILLED: Final = ("cancelledat", "refundedamount")
"""These belong to the order, although the first rows may not show that."""


def complete_orders(table: Table) -> None:
    """Copy what belongs to an order from its first line to the others, if the table has that layout."""
    order = next(iter(columns.named(table, _NAMES_OF_ORDERS)), 0)
    rows = table.sample(range(len(table.columns)), SAMPLE_ROWS)
    firsts = rows[:1]
    later: list[Sequence[Cell]] = []
    for before, row in pairwise(rows):
        (later if row[order] is not None and row[order] == before[order] else firsts).append(row)

    places = [place for place in range(len(table.columns)) if later and not any(row[place] for row in later)]
    always = [place for place in places if all(row[place] for row in firsts)]
    if len(always) < 2 and columns.of_statuses(table).keys().isdisjoint(always):
        return

    of_order = [place for place in places if any(row[place] for row in firsts) or place in columns.named(table, _RARELY_FILLED)]
    key, witness = table.cell(order), table.cell(always[0])
    values = ", ".join(f"arg_min({table.cell(place)}, rowid) AS first{place}" for place in of_order)
    changes = ", ".join(f"{table.cell(place)} = coalesce({table.cell(place)}, first{place})" for place in of_order)
    orders = f"SELECT {key} AS id, {values} FROM cells GROUP BY 1"
    table.database.run(f"UPDATE cells SET {changes} FROM ({orders}) WHERE {witness} IS NULL AND {key} = id")
