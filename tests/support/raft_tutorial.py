"""The programs of the tutorial "Watch Raft", and what it says that they print."""

import re
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/tutorial/watch-raft.md"
_TEXT = PAGE.read_text(encoding="utf-8")
*CELLS, _FIGURE, _BUG = re.findall(r"^```python\n(.*?)^```$", _TEXT, re.M | re.S)
_CONSOLES = re.findall(r"^```console\n\$ python (.*?)\n(.*?)^```$", _TEXT, re.M | re.S)

FILES = {"cells.py": "\n".join(CELLS), "figure8.py": _FIGURE, "my_bug.py": _BUG}
RUNS = {"cells.py": "".join(re.findall(r"^```text\n(.*?)^```$", _TEXT, re.M | re.S)), **dict(_CONSOLES)}
"""The arguments of `python`, as in a shell -> the output on the page, in which a line with three dots stands for any lines."""


def save_files(folder):
    for name, text in FILES.items():
        (folder / name).write_text(text, encoding="utf-8")


def is_as_shown(printed, shown):
    pattern = "(?:.*\n)+".join(map(re.escape, shown.split("...\n")))
    return re.fullmatch(pattern, printed) is not None
