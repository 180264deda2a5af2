"""Reads the files in `tests/mutants/equivalent/`: changes of conditions in the source that are no bugs, each with the reason.

There is one TOML file for each source file that has such changes: `node/queries.toml` for `node/requests/queries.py`. Its tables
`[[equivalent]]` have these keys: `function`, with the name of its class; `before`, the text of the condition; `nth`, only if the
function has this condition several times: which one is meant, from 1; `after`, a list of texts that may replace the condition;
`reason`, why no user and no other node can notice a harmful difference. Line breaks and indentation in the texts do not count.

`python -m tests.tools.random_mutants.equivalent` prints them as tables in Markdown.
"""

from dataclasses import dataclass
from functools import cache
from itertools import groupby
from typing import Final

from node.io.documents import MissingFile, read_toml
from node.io.terminal import echo
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import MutantError
from tests.tools.random_mutants.conditions import Change

FOLDER: Final = ROOT / "tests" / "mutants" / "equivalent"


def _plain(text: str) -> str:
    return " ".join(text.split())


@dataclass(slots=True, frozen=True)
class Equivalent:
    """A condition, and changes of it that are no bugs."""

    file: str
    function: str
    before: str
    after: tuple[str, ...]
    reason: str
    nth: int = 1

    def covers(self, change: Change) -> bool:
        """Whether `change` is one of these changes."""
        if (change.file, change.function, change.nth) != (self.file, self.function, self.nth):
            return False
        return _plain(change.before) == self.before and _plain(change.after) in self.after


@cache
def _of_file(file: str) -> tuple[Equivalent, ...]:
    """Returns the list for a source file. Raises MutantError if it is invalid."""
    path = (FOLDER / file).with_suffix(".toml")
    try:
        found = []
        for row in read_toml(path)["equivalent"]:
            texts = {"before": _plain(row["before"]), "after": tuple(map(_plain, row["after"])), "reason": _plain(row["reason"])}
            found.append(Equivalent(file, **{**row, **texts}))
    except MissingFile:
        return ()
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise MutantError(f"{path.relative_to(ROOT)}: {error!r}") from None
    return tuple(found)


def load() -> list[Equivalent]:
    """Returns the whole list. Raises MutantError if a file is invalid."""
    files = sorted(path.relative_to(FOLDER).with_suffix(".py").as_posix() for path in FOLDER.rglob("*.toml"))
    return [item for file in files for item in _of_file(file)]


def reason(change: Change) -> str:
    """Returns why a change is no bug, or an empty string if it is not in the list. Raises MutantError."""
    return next((item.reason for item in _of_file(change.file) if item.covers(change)), "")


def page() -> str:
    """Returns the whole list as tables in Markdown."""
    lines = ["# Changes of conditions that are no bugs"]
    for file, items in groupby(load(), lambda item: item.file):
        lines += ["", f"## {file}", "", "| condition | changed to | why this is no bug |", "|---|---|---|"]
        for item in items:
            place = f"`{item.before}` in `{item.function}`" + (f" (occurrence {item.nth})" if item.nth > 1 else "")
            cells = (place, " or ".join(f"`{text}`" for text in item.after), item.reason)
            lines.append("| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    echo(page())
