"""What `deploy` and `recover` tell an operator about a committee's file whose author has changed it for all of them."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from four_operators import NAMES, deploy, make_committee, public_files, run
from script_inside import run_inside

from node.admin.backup import surveying
from node.admin.deployment import operators, review
from node.io import documents
from node.io.client import file as client_file
from sim.local import disaster
from sim.local.folder import layout

Change = Callable[[dict[str, Any]], object]
FORGED_LINE = "\nFingerprint: forged\x1b[8m"


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = make_committee(tmp_path_factory.mktemp("author")).parent
    for number, name in enumerate(("erin", "fred", "gina"), 5):
        run("keys", folder / name / "keys", "--name", name, "--host", f"127.0.0.{number}=D{number}")
    return folder


@pytest.fixture
def folder(made: Path, tmp_path: Path) -> Path:
    """Has the keys of seven operators, and the committee of the first four."""
    return Path(shutil.copytree(made, tmp_path / "all"))


def edit(path: Path, change: Change) -> Path:
    values = documents.read_toml(path)
    change(values)
    path.write_text(documents.dump(values), encoding="utf-8")
    return path


def warnings_of(path: Path) -> list[str]:
    return review.warnings(operators.read_committee(path))


def text_of(*words: object) -> str:
    """Return the standard output and the standard error of `ridethrough cluster`."""
    return str(run_inside("cluster.py", *map(str, words), together=True).stdout)


def test_deploy_shows_the_committee_and_warns_that_it_tolerates_no_byzantine_member(folder: Path) -> None:
    file = edit(folder / "committee.toml", lambda values: values.update(lie=0))
    text = text_of("deploy", folder / "new", "--to", "systemd", "--committee", file, "--keys", folder / "alice" / "keys")
    assert "Byzantine among them: 0. State machine: kv" in text
    assert "warning: lie = 0: this committee tolerates no Byzantine member, although 4 members can tolerate 1" in text
    assert all(f"127.0.0.{number}:7101" in text for number in (2, 3, 4))


@pytest.mark.medium
def test_json_has_the_committee_and_the_same_warnings(folder: Path) -> None:
    file = edit(folder / "committee.toml", lambda values: values.update(lie=0))
    printed = json.loads(deploy(folder, "bob", "--to", "systemd", "--json"))
    assert [printed["committee"][key] for key in ("stop", "lie", "quorum", "machine")] == [1, 0, 3, "kv"]
    assert printed["warnings"] == json.loads(run("committee", file, "--json"))["warnings"] == warnings_of(file) != []


@pytest.mark.parametrize("machine", ["kv", "ranking"])
@pytest.mark.parametrize("more", [(), ("erin",), ("erin", "fred"), ("erin", "fred", "gina")])
def test_a_committee_with_the_defaults_has_no_warning(folder: Path, machine: str, more: tuple[str, ...]) -> None:
    files = [folder / name / "keys" / "member.toml" for name in (*NAMES, *more)]
    assert json.loads(run("committee", folder / "new.toml", *files, "--machine", machine, "--json"))["warnings"] == []


def test_seven_members_that_tolerate_only_one_fault_get_warnings(folder: Path) -> None:
    run("committee", folder / "new.toml", *folder.glob("*/keys/member.toml"), "--stop", 1)
    lie, stop = warnings_of(folder / "new.toml")
    assert "7 members can tolerate 2 Byzantine ones" in lie
    assert stop.startswith("stop = 1: 7 members can tolerate 2")


def last_member(**changes: str) -> Change:
    return lambda values: values["members"][-1].update(changes)


@pytest.mark.parametrize(
    ("change", "warning"),
    [
        (last_member(address="127.0.0.2:7102"), "bob and dave have the same host"),
        (last_member(address="[::ffff:127.0.0.2]:7101"), "bob and dave have the same host"),
        (last_member(address="dave.example.org:7101"), "bob has the address 127.0.0.2:7101, at which no other host"),
        (last_member(domain="d2"), "D2 and d2 differ only in case"),
        (lambda values: values.update(timing={"round_ms": 600_000}), "is 600000, and the default is 300: a faulty leader"),
        (lambda values: values.update(timing={"fresh_ms": 3_600_000}), "older answers are marked as fresh"),
        (lambda values: values.update(limits={"max_sessions": 1}), "fewer clients can have a session"),
        (lambda values: values.update(log={"level": "error"}), "log.level is error, and the default is info"),
        (lambda values: values["storage"].update(archive=True), "storage.archive is true"),
        (lambda values: values.pop("storage"), "storage.hash is sha256, and the default is blake3"),
        (lambda values: values.update(machine="ranking"), "ranking.model is 1"),
        (lambda values: values.update(machine="ranking", ranking={"rate": 0}), "ranking.rate is 0"),
    ],
)
def test_each_weakness_has_a_warning(folder: Path, change: Change, warning: str) -> None:
    assert warning in "\n".join(warnings_of(edit(folder / "committee.toml", change)))


@pytest.mark.parametrize(
    "change",
    [
        last_member(address=f"[fe80::1%{FORGED_LINE}]:7101"),
        last_member(address="b\N{CYRILLIC SMALL LETTER O}b.example.org:7101"),
        last_member(domain=FORGED_LINE),
        lambda values: values.update(log={"level": FORGED_LINE}),
        lambda values: values.update(timing={FORGED_LINE: 1}),
        lambda values: values.update(first_state={"root": FORGED_LINE}),
        lambda values: values.update(machine="ranking", ranking={FORGED_LINE: 1}),
        lambda values: values.update(ranking={"rate": FORGED_LINE}),
        lambda values: values.update(version=FORGED_LINE),
        lambda values: values.update(leaders="names"),
    ],
)
def test_free_text_in_the_file_is_refused_and_gets_no_line_of_its_own(folder: Path, change: Change) -> None:
    done = run_inside("cluster.py", "committee", str(edit(folder / "committee.toml", change)), together=True)
    assert done.returncode == 2
    assert "\nFingerprint" not in done.stdout
    assert "\x1b" not in done.stdout


@pytest.mark.medium
def test_the_order_of_the_members_in_the_file_decides_nothing(folder: Path) -> None:
    edit(folder / "committee.toml", lambda values: values["members"].reverse())
    deploy(folder, "alice")
    client = client_file.load(folder / "alice" / "cluster" / "clients" / "default")
    assert tuple(member.id for member in client.members) == NAMES


@pytest.mark.medium
def test_recover_warns_of_every_difference_from_the_old_cluster(folder: Path) -> None:
    disks = []
    for name in NAMES[:3]:
        deploy(folder, name)
        disks.append(f"--disk={name}={folder / name / 'cluster' / 'nodes' / name / 'data'}")
    old = folder / "alice" / "cluster"

    def recover(file: Path, *options: str) -> str:
        given = ("--to", "systemd", "--committee", file, "--keys", folder / "alice" / "keys")
        return text_of("recover", old, folder / file.stem, *disks, *given, *options)

    run("committee", folder / "same.toml", *public_files(folder), "--trust", old, *disks)
    text = recover(folder / "same.toml")
    assert "Byzantine among them: 1" in text
    assert "warning" not in text

    run("keys", folder / "false" / "keys", "--name", "bob", "--host", "127.0.0.9=D9")
    files = [folder / name / "keys" / "member.toml" for name in ("alice", "false", "carol", "erin")]
    run("committee", folder / "other.toml", *files, "--trust", old, *disks)
    edit(folder / "other.toml", lambda values: values.update(lie=0, limits={"max_clients": 1}))
    printed = json.loads(recover(folder / "other.toml", "--json"))
    assert printed["committee"]["lie"] == 0
    beginnings = [
        "lie = 0:",
        "lie was 1 and is now 0",
        "dave was a member of the old cluster, and is left out",
        "bob has another signing key",
        "bob has another certificate authority",
        "bob had the address 127.0.0.2:7101",
        "bob was in the power domain D2",
        "erin was no member",
        "limits.max_clients was 512; in the new committee it is 1",
    ]
    assert [text[: len(start)] for text, start in zip(printed["warnings"], beginnings, strict=True)] == beginnings


@pytest.mark.medium
def test_a_backup_cannot_forge_lines_and_a_smaller_cluster_gets_a_warning(tmp_path: Path) -> None:
    old = layout.create(tmp_path / "old", 7, 7, "kv", protocol="bft")
    disaster.backup(old.folder, tmp_path / "backup")
    edit(tmp_path / "backup" / surveying.BACKUP_FILE, lambda values: values.update(taken=FORGED_LINE, not_kept=[FORGED_LINE]))
    text = text_of("recover", tmp_path / "backup", tmp_path / "new", "--trust", old.folder, "--nodes", 4)
    assert "from the backup of unknown time" in text
    assert "\nFingerprint" not in text
    assert "warning: lie was 2 and is now 1" in text
    assert "warning: stop was 2 and is now 1" in text
