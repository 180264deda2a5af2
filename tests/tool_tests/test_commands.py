"""Tests of the command line `python -m tests.tools`."""

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli.groups import entries
from sim.installation import ROOT
from tests.tools.__main__ import SECTIONS, tools

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("name", entries(SECTIONS))
def test_every_listed_command_exists(name: str) -> None:
    assert CliRunner().invoke(tools, [name, "--help"]).exit_code == 0


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["targets", "--page", "/nonexistent/x.md"], "the folder of /nonexistent/x.md does not exist"),
        (["apply", "--seed", "-1"], "-1 is not in the range"),
        (["apply", "--seed", "2147483647"], "2147483647 is not in the range"),
        (["check", "--seed", "-1"], "-1 is not in the range"),
        (["probe", "silent_strangers", "--mutant", "nobody"], "no mutant 'nobody'"),
        (["probe-mutants", "nobody"], "no mutant 'nobody'"),
    ],
)
def test_invalid_options_are_reported_and_the_exit_status_is_two(arguments: list[str], words: str) -> None:
    done = CliRunner().invoke(tools, arguments)
    assert done.exit_code == 2, done.output
    assert words in " ".join(done.stderr.split())


def test_a_page_of_targets_needs_a_folder_for_its_plots_before_anything_is_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "pages").mkdir()
    monkeypatch.chdir(tmp_path / "pages")
    done = CliRunner().invoke(tools, ["targets", "--page", "page.md"])
    assert done.exit_code == 2, done.output
    assert f"the folder of {tmp_path}/images/benchmarks.svg does not exist" in done.stderr


def test_a_page_with_half_a_section_is_refused_before_anything_is_measured(tmp_path: Path) -> None:
    for folder in ("reference", "images"):
        (tmp_path / folder).mkdir()
    (page := tmp_path / "reference/page.md").write_text("<!-- begin: throughput and latency -->\nmine\n")
    done = CliRunner().invoke(tools, ["targets", "--page", str(page)])
    assert done.exit_code == 2
    assert "cannot take the results" in " ".join(done.output.split())


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--batch 1", "--batch 256", "--seed 0", "--seed 2147483646", "--model 1", "--model 3"])
def test_apply_works_at_the_bounds_of_each_option(option: str) -> None:
    command = [sys.executable, "-m", "tests.tools", "apply", "--interactions", "1000", "--batch", "256", *option.split()]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)

    assert done.returncode == 0, done.stderr
