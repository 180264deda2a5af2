"""Tests that the report of a drill draws the operations that are not linearizable."""

import msgpack
import pytest

from node import kv
from node.kv.machine import OK
from sim.check.history import Operation
from sim.report.data import load_run
from sim.report.html import page

OLD = b"<script>old</script>"


def history(begin_us: int) -> list[Operation]:
    """A value is written, read for a long time, replaced, and then read again."""
    steps = [("write", OLD), *[("query", OLD)] * 20, ("write", b"new"), ("query", OLD)]
    operations = []
    for number, (kind, value) in enumerate(steps):
        at = begin_us + 1000 * number
        operation = Operation(kind, f"<b>{number % 2}", at, at + 500, "ok", node=f"n{number % 2 + 1}", source="model")
        if kind == "write":
            operation.command, operation.result = kv.put(b"<i>", value), msgpack.packb([OK])
        else:
            operation.query, operation.result, operation.consistency = kv.get(b"<i>"), msgpack.packb([value]), "linearizable"
        operations.append(operation)
    return operations


@pytest.mark.parametrize("passed", [False, True])
def test_the_stale_read_is_drawn_and_its_texts_stay_texts(invented_run, passed: bool) -> None:
    run = load_run(invented_run(seconds=5))
    run.operations = history(run.begin_us)
    run.verdict["checks"].append(
        {"name": "general_linearizable", "passed": passed, "detail": "", "counted": 1, "needs_count": True}
    )
    _, found, rest = page(run).partition('<section id="order">')
    assert bool(found) is not passed
    if found:
        section = rest.partition("</section>")[0]
        assert section.count('class="illegal"') == 1
        assert "<td>n1</td><td>read -&gt; b&#39;&lt;script&gt;old" in section.partition('class="unexplained"')[2]
        assert "not drawn</td><td>&lt;b&gt;0</td><td>n1</td><td>write" in section
        assert not any(tag in section for tag in ("<script>", "<b>", "<i>"))
