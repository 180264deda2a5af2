"""Runs the cells of the example notebook, and checks that its stored outputs are of the same kinds.

The cells are plain Python, so they run in the test's own process. A Jupyter kernel would need dozens of packages, and more time.
"""

import ast
import json
import tempfile
from pathlib import Path
from typing import Any

import matplotlib.pyplot as plt
import pytest

NOTEBOOK = Path(__file__).parents[2] / "docs/examples/results.ipynb"
FEWER = {"CUTS = 5": "CUTS = 1", "SEEDS = 60": "SEEDS = 6"}
"""Changes that let the notebook finish in a few seconds."""


def run_cell(source: str, names: dict[str, Any]) -> list[str]:
    """Run a cell as Jupyter does: the value of a last expression without a semicolon is an output, and so is every figure.
    Returns the kind of each output."""
    body = ast.parse(source).body
    last = body.pop() if isinstance(body[-1], ast.Expr) and not source.endswith(";") else None
    exec(compile(ast.Module(body, []), "cell", "exec"), names)
    kinds = []
    if isinstance(last, ast.Expr):
        value = eval(compile(ast.Expression(last.value), "cell", "eval"), names)
        if value is not None:
            kinds.append("table" if hasattr(value, "_repr_html_") else "text")
    kinds += ["picture"] * len(plt.get_fignums())
    plt.close("all")
    return kinds


def kind_of(output: dict[str, Any]) -> str:
    """Returns the kind of a stored output."""
    data = output.get("data", {})
    return "picture" if "image/png" in data else "table" if "text/html" in data else "text"


@pytest.mark.slow
def test_the_notebook_runs_and_its_stored_outputs_are_of_the_same_kinds(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    plt.switch_backend("agg")
    names: dict[str, Any] = {"__name__": "__main__"}
    text = NOTEBOOK.read_text(encoding="utf-8")
    cells = [cell for cell in json.loads(text)["cells"] if cell["cell_type"] == "code"]
    for few in FEWER:
        assert few in text
    for cell in cells:
        source = "".join(cell["source"])
        for many, few in FEWER.items():
            source = source.replace(many, few)
        stored = [kind_of(output) for output in cell["outputs"]]
        assert run_cell(source, names) == stored, f"cell {cell['id']}: run the notebook in Jupyter, and save it with its outputs"


def test_the_notebook_stays_small() -> None:
    assert NOTEBOOK.stat().st_size < 150_000
