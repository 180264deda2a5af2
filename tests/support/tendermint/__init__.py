"""Tendermint as a plugin (`protocol.py`), and textbook bugs that can be planted in it (`NAME.toml`)."""

import tomllib
from pathlib import Path

HERE = Path(__file__).parent
BUGS = sorted(path.stem for path in HERE.glob("*.toml"))


def source(bug: str = "") -> str:
    """Returns the protocol's source, with a bug or without."""
    text = (HERE / "protocol.py").read_text()
    for change in tomllib.loads((HERE / f"{bug}.toml").read_text())["change"] if bug else ():
        assert text.count(change["old"]) == 1
        text = text.replace(change["old"], change["new"])
    return text
