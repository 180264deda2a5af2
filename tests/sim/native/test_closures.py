"""mypyc keeps a nested function in the closure of the function around it if another nested function, or it itself, refers to it.
That is a reference cycle, and all variables of the closure stay in memory until the garbage collector comes. In a node that only
learns, it hardly ever does."""

import ast

import pytest

from sim.installation import ROOT
from sim.native.modules import MODULES, source

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def functions_in_cycles(text: str) -> set[str]:
    found = set()
    for outer in ast.walk(ast.parse(text)):
        if isinstance(outer, FUNCTIONS):
            nested = [one for one in ast.walk(outer) if one is not outer and isinstance(one, (*FUNCTIONS, ast.Lambda))]
            defined = {one.name for one in nested if isinstance(one, FUNCTIONS)}
            used = {name.id for one in nested for name in ast.walk(one) if isinstance(name, ast.Name)}
            found |= {f"{outer.name}.{name}" for name in defined & used}
    return found


@pytest.mark.parametrize(
    ("rest", "expected"),
    [("return inner", set()), ("return lambda: inner()", {"outer.inner"}), ("def other(): inner()", {"outer.inner"})],
)
def test_a_cycle_takes_a_second_nested_function(rest, expected):
    assert functions_in_cycles(f"def outer(x):\n def inner(): return x\n {rest}") == expected


@pytest.mark.medium
def test_no_compiled_module_of_a_node_makes_such_cycles_while_it_runs():
    of_a_node = [module for module in MODULES if not module.startswith("sim.")]
    texts = {module: (ROOT / source(module)).read_text(encoding="utf-8") for module in of_a_node}

    found = [f"{module}.{name}" for module, text in texts.items() for name in functions_in_cycles(text)]

    assert set(found) <= {"node.io.server.server._start.agreed"}  # made once, and needed until the process ends
