"""Runs the query of the guide to imports with the real DuckDB, and compares the rows with those that the guide shows."""

import contextlib

import pytest
from documented_commands import ROOT, Sandbox, steps


@pytest.mark.slow
@pytest.mark.process
def test_the_query_of_the_guide_gives_the_rows_that_it_shows(tmp_path):
    pytest.importorskip("duckdb", reason="the package duckdb is not installed")
    page = ROOT / "docs/how-to/import-and-export.md"
    files, query = (step for step in steps(page) if any("likes.sql" in command for command in step.commands))
    with contextlib.closing(Sandbox(tmp_path)) as sandbox:
        for command in files.commands:
            sandbox.must_run(command)
        assert sandbox.run(query.commands[0]).stdout.split() == query.shown.split()
