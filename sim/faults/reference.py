"""Writes the tables of kinds in docs/reference/faults.md from the catalogue: `python -m sim.faults.reference`."""

import re
from pathlib import Path
from typing import Final

from sim.faults.catalogue import ENTRIES, IN_PLANS
from sim.faults.entry import Drawn, Entry

PAGE: Final = Path(__file__).parents[2] / "docs/reference/faults.md"


def _parameters(entry: Entry) -> str:
    required: list[str] = []
    optional: list[str] = []
    for name, rule in (entry.params or {}).items():
        (required if rule.needed else optional).append(f"`{name}` ({rule.meaning})" if rule.meaning else f"`{name}`")
    parts = (", ".join(required), f"Optional: {', '.join(optional)}" if optional else "", entry.note)
    return ". ".join(part for part in parts if part)


def _tables() -> dict[tuple[str, ...], list[tuple[str, ...]]]:
    """Returns the headings of each table, and its rows."""
    scenarios: list[tuple[str, ...]] = []
    for entry in ENTRIES:
        if use := entry.scenario:
            written = f'`kind = "{use.name}"`' if use.table == "faults" else f"`[[{use.table}]]`"
            keys = ", ".join(f"`{key}`" for key in use.all_keys)
            text = use.text if entry.name in IN_PLANS else f"{entry.title}. {use.text}"
            in_plans = "yes" if entry.name in IN_PLANS else ""
            drawn = "yes" if isinstance(use.drawn, Drawn) else f"no, because {use.drawn.because}"
            scenarios.append((f"`{entry.name}`", written, text, keys, in_plans, drawn))
    return {
        ("kind", "what happens", "parameters", "damages"): [
            (f"`{entry.name}`", entry.title, _parameters(entry), "yes" if entry.damages else "") for entry in IN_PLANS.values()
        ],
        ("kind", "written as", "in a drill", "keys", "also in plans", "drawn by `drill explore`"): scenarios,
    }


def _row(cells: tuple[str, ...]) -> str:
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells) + "\n"


def page() -> str:
    """Returns the text of `PAGE`, with the rows that the catalogue has."""
    text = PAGE.read_text(encoding="utf-8")
    for headings, rows in _tables().items():
        head = _row(headings) + "|---" * len(headings) + "|\n"
        before, after = text.split(head)
        text = before + head + "".join(map(_row, rows)) + re.sub(r"\A(\|.*\n)*", "", after)
    return text


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
