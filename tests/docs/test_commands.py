"""Tests that the commands in the documentation work: each is run, or at least accepted by its own parser."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from documented_commands import PAGES, ROOT, Sandbox, Step, is_shown, parse, saved_files, steps

STEPS = {page: list(steps(page)) for page in PAGES}
WITH_COMMANDS = [page for page in PAGES if STEPS[page]]

# Commands that are parsed instead of run, and why. The expressions are searched in "page: command".
NOT_RUN = {
    r"^README\.md": "the tutorials have the same commands",
    r"^docs/how-to/bring-your-own\.md": "has a test of its own",
    r"^docs/bugs/": "test_real_bugs.py runs them",
    r": make ": "installs packages, or takes minutes",
    r"drill\.py run": "takes 5 s to a minute; tests/scripts/test_drill_cli.py runs a short drill",
    r"drill\.py (incidents|placement|map)": "takes 10 s or more",
    r"(drill|bench)\.py compare": "needs the results of two runs",
    r"drill\.py export": "needs the results of a run; tests/scripts/test_drill_cli.py exports one",
    r"^docs/how-to/import-and-export\.md: python scripts": "tests/scripts/test_feed_and_import.py imports and exports",
    r"bench\.py": "takes minutes",
    r"cluster\.py dashboard": "runs until it is stopped; tests/browser has its tests",
    r"partition\.py (explore|shrink|twins|byzzfuzz)": "takes a minute; tests/scripts/test_partition_cli.py runs short ones",
    r"partition\.py mutants --(protocol|only|random)": "takes minutes",
    r"partition\.py mutants --guided": "takes 15 s; tests/sim/explore/test_guided.py compares both kinds of exploration",
    r"partition\.py exhaust( |$)": "takes a minute; tests/sim/explore/test_exhaust.py searches the small scopes",
    r"partition\.py sweep": "takes minutes; tests/sim/explore/test_sweep.py sweeps one file with a few tests",
    r"partition\.py disk": "needs root and FUSE; tests/sim/explore/test_real_disk.py runs short ones",
    r"partition\.py replay 5 --mutant": "docs/how-to/explore-partitions.md replays other runs",
    r"sim\.probes silent_strangers": "needs a cluster of its own",
    r"cluster\.py up --folder my-cluster": "needs a second cluster",
    r"--folder clusters/bft": "needs a second cluster",
    r"cluster\.py (replace|members|certificates revoke).* --folder clusters/production": "needs nodes on other machines; "
    "tests/scripts/test_deploy_cli.py replaces one",
    r"cluster\.py up clusters/new": "needs a second cluster; tests/scripts/test_cluster_cli.py starts a recovered one",
}
# Steps that are not run because of one of their commands, and why. Commands without a parser are allowed in them.
NOT_POSSIBLE = {
    r"mount -t tmpfs": "needs root",
    r"root@10\.0\.0\.|/opt/ridethrough": "needs other machines",
    r"kubectl": "needs Kubernetes",
    r"--cacert ca\.pem": "needs a node on another machine",
    r"simple_http_infer_client\.py": "is part of another package; tests/node/io/test_standard_client.py runs that client",
    r"^node=|\$node/v2": "tests/scripts/test_feed_and_import.py runs the page",
    r"awk .* model/users\.csv": "needs an imported file; tests/scripts/test_feed_and_import.py runs the import",
    r"pip install": "installs packages",
    r"git worktree": "needs an earlier release",
    r"jupyter": "runs until it is stopped",
    r"bounded\(500\)": "the answer depends on what the model has learned",
    r"v1/proof": "needs a cluster with the BFT protocol",
}


def is_run(step: Step, command: str) -> bool:
    together = "\n".join(step.commands)
    return not (
        any(re.search(rule, f"{step.page}: {command}") for rule in NOT_RUN)
        or any(re.search(rule, together) for rule in NOT_POSSIBLE)
    )


@pytest.fixture(scope="module")
def sandbox(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sandbox]:
    sandbox = Sandbox(tmp_path_factory.mktemp("checkout"))
    yield sandbox
    sandbox.remove_cluster()


@pytest.mark.parametrize("page", WITH_COMMANDS, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_the_commands_of_a_page_print_what_it_shows(page: Path, sandbox: Sandbox) -> None:
    sandbox.prepare(page, [command for step in STEPS[page] for command in step.commands if is_run(step, command)])
    try:
        for step in STEPS[page]:
            carry_out(step, page, sandbox)
    except BaseException:
        sandbox.remove_cluster()  # It may have nodes without power.
        raise


def carry_out(step: Step, page: Path, sandbox: Sandbox) -> None:
    commands = [command for command in step.commands if is_run(step, command)]
    done = [sandbox.run(sandbox.with_ports(command, page)) for command in commands]
    printed = "".join(one.stdout for one in done)
    wrong = "Traceback" in printed
    if step.shown is None:
        wrong |= any(one.returncode for one in done)
    elif len(commands) == len(step.commands):
        wrong |= not is_shown(step.shown, printed)
    if wrong:
        codes = [one.returncode for one in done]
        pytest.fail(f"{step} shows\n{step.shown}\nbut this was printed, with the exit codes {codes}:\n{printed}", pytrace=False)


@pytest.mark.parametrize("page", WITH_COMMANDS, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_every_command_is_accepted_by_its_own_parser_or_run(page: Path) -> None:
    for step in STEPS[page]:
        for command in step.commands:
            known = parse(command) or is_run(step, command)
            possible = not any(re.search(rule, "\n".join(step.commands)) for rule in NOT_POSSIBLE)
            assert known or not possible, (
                f"{step}: nothing checks {command!r}; run it, or say in NOT_POSSIBLE why that is impossible"
            )


def test_every_exception_is_needed() -> None:
    every = [(step, command) for page in PAGES for step in STEPS[page] for command in step.commands]
    for rule in NOT_RUN:
        assert any(re.search(rule, f"{step.page}: {command}") for step, command in every), rule
    for rule in NOT_POSSIBLE:
        assert any(re.search(rule, command) for _, command in every), rule


def test_output_is_compared_by_its_words_and_form() -> None:
    printed = (
        "domain A has no power: n1, n2 (killed within 17.1 ms, seed 3)\nunsynced bytes: 83\n│ n1   │ leader │ 7920907d@13 │\n"
    )
    assert is_shown("domain A has no power: ... seed 99)\n...\n│ n1 │ follower │ 00aa11bb@9 │", printed)
    assert not is_shown("domain B has no power", printed)
    assert not is_shown("unsynced bytes: 83 ... domain A", printed)


def test_files_that_a_page_tells_to_save_are_found() -> None:
    assert set(saved_files(ROOT / "docs/tutorial/first-drill.md")) == {"void.toml", "strict.toml"}
