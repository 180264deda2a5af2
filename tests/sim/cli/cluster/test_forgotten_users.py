"""Plants unusual ids in real clusters by every way in, forgets them, and searches all files that were written."""

import contextlib
import json
import os
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

import msgpack
import pytest
from cluster_cli import Cli

from node.io.http.routes import manage, ranking
from node.storage import first_state
from sim.cli.groups import entries
from sim.cli.model_commands import SECTIONS
from sim.script import LocalCluster

pytestmark = pytest.mark.process

TEXTS = ("anna.berger@example.org", "Zoë-ÅÄÖ-田中", '=HYPERLINK("x";1)', "L" * 256)
NUMBER = 8_765_432_109_876_543
PLANTED = (*TEXTS, NUMBER)
KEPT = "ben-stays@example.org"
FORGET_ROUTE = "/v2/models/{name}/forget"
ERASURE_S = 60
"""As the manual says."""


def traces_of(user):
    """Return the forms in which a file could have an id: as text, as JSON, in a command, and in a table of the model."""
    if isinstance(user, int):
        return [str(user).encode(), msgpack.packb(user), user.to_bytes(8, "little")]
    return [user.encode(), json.dumps(user)[1:-1].encode()]


def holders(folder, users=PLANTED):
    found = []
    for path in sorted(folder.rglob("*")):
        with contextlib.suppress(FileNotFoundError):  # nodes replace some files all the time
            data = path.read_bytes().rstrip(b"\0") + bytes(8) if path.is_file() else b""
            if any(trace in data for user in users for trace in traces_of(user)):
                found.append(str(path.relative_to(folder)))
    return found


@pytest.fixture
def written(tmp_path, monkeypatch):
    """A folder that gets all that the product writes by itself. The files that the user names are beside it."""
    folder = tmp_path / "written"
    # The usual cache stays in the search path, so that the model need not be compiled again.
    monkeypatch.setenv("XDG_CACHE_HOME", os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache"))
    for variable in ("HOME", "TMPDIR", "RIDETHROUGH_CACHE"):
        (folder / variable).mkdir(parents=True)
        monkeypatch.setenv(variable, str(folder / variable))
    monkeypatch.setattr(tempfile, "tempdir", None)
    monkeypatch.chdir(folder / "HOME")
    return folder


def use_every_command(cli, named):
    """Returns the commands that it has run. `named`: a folder for the files that a user names."""
    table = named / "visits.jsonl"
    rows = [{"user": user, "item": f"item-{(row + step) % 9}"} for step in range(6) for row, user in enumerate((*PLANTED, KEPT))]
    table.write_text("\n".join(map(json.dumps, rows)), encoding="utf-8")
    runs = [
        ("evaluate", str(table)),
        ("import", str(table)),
        *(("observe", "--user", str(user), "--item", "tent") for user in PLANTED),
        ("publish", "monday"),
        *(("rank", "--user", str(user), "--exclude-seen") for user in PLANTED),
        ("export", str(named / "model"), "--format", "parquet"),
        ("load", str(named / "model")),
        ("hide", "tent"),
        ("unhide", "tent"),
        ("delete", "item-0"),
        ("configure", "max_users=5000"),
        ("rollback", "monday", "--reset"),
    ]
    for words in runs:
        cli.inside(*words)
    return {words[0] for words in runs}


def use_every_route(url):
    """Returns the paths to which it has sent something. Requests that are refused must leave no trace either."""
    user = {"name": "user", "shape": [1], "datatype": "BYTES", "data": [TEXTS[0]]}
    feed = "/v2/models/{name}/"
    requests = [
        (feed + "observe", {"interactions": [{"user": user, "item": "stove"} for user in PLANTED]}, 200),
        (feed + "observe", {"interactions": [{"user": TEXTS[0], "item": None}]}, 400),
        (feed + "infer", {"inputs": [user]}, 200),
        (feed + "infer", {"inputs": [user, user]}, 400),
        (feed + "versions/{version}/infer", {"inputs": [user]}, 200),
        (feed + "factors", {"table": "user", "rows": [{"id": user, "factors": [0.5]} for user in PLANTED]}, 200),
        (feed + "items", {"items": [{"item": "stove", "title": "A stove"}]}, 200),
        (feed + "publish", {"version": "tuesday"}, 200),
        (feed + "rollback", {"version": "monday"}, 200),
        (feed + "freeze", {}, 200),
        (feed + "unfreeze", {}, 200),
        (feed + "hide", {"items": ["stove"]}, 200),
        (feed + "unhide", {"items": ["stove"]}, 200),
        (feed + "delete", {"items": ["item-1"]}, 200),
        (feed + "configure", {"settings": {"max_users": 6000}}, 200),
    ]
    for path, body, expected in requests:
        post(url, path, body, expected)
    return {path for path, _, _ in requests}


def post(url, path, body, expected=200):
    try:
        answer = urllib.request.urlopen(url + path.format(name="feed", version="monday"), json.dumps(body).encode(), 20)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        found = json.load(answer)
    assert answer.status == expected, (path, found)
    return found


def wait_until_erased(cluster, index):
    def is_done(status):
        answers = [node.status.fields for node in status.nodes.values() if node.status is not None]
        return all(answer.get("erasure", {}).get("done_index", 0) >= index for answer in answers)

    cluster.wait_for(is_done, timeout=ERASURE_S)


def committed_height(status):
    return status.nodes["n1"].status.fields["facts"]["committed_height"]


def notes(cli):
    done = cli.inside("status")
    return " ".join((done.stdout + done.stderr).split())


@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 3), ("bft", 4)])
def test_planted_ids_are_in_no_file_after_forget(protocol, nodes, written, tmp_path):
    settings = {"storage": {"reserve_bytes": 1 << 20}, "log": {"level": "debug"}}
    cluster = LocalCluster(written / "cluster", nodes=nodes, domains=nodes, protocol=protocol, settings=settings)
    cli = Cli(cluster.folder)
    with cluster:
        used_commands = use_every_command(cli, tmp_path)
        cluster.wait_caught_up()
        cluster.cut(cluster.domain_of("n3"))
        assert holders(written)

        used_routes = use_every_route(cluster.http_url("n1"))
        cli.inside("forget", *map(str, PLANTED[1:]))
        index = post(cluster.http_url("n1"), FORGET_ROUTE, {"users": [PLANTED[0]]})["index"]
        cli.inside("backup", str(written / "backup"))
        wait_until_erased(cluster, index)

        assert {Path(name).parts[:3] for name in holders(written)} == {("cluster", "nodes", "n3")}
        assert "n3: no answer, so forgotten users may still be on the disk" in notes(cli)

        cluster.restore(cluster.domain_of("n3"))
        cluster.wait_caught_up()
        wait_until_erased(cluster, index)

        assert not holders(written)
        assert f"{', '.join(cluster.nodes)}: the users forgotten up to entry {index} are erased" in notes(cli)
    assert holders(written / "backup", [KEPT]), "the search cannot see ids in a backup"
    assert cluster.verify()
    assert {*used_commands, "forget"} == set(entries(SECTIONS))
    posts = {route.template for route in (*manage.ROUTES, *ranking.ROUTES) if route.method == "POST"}
    assert {*used_routes, FORGET_ROUTE} == posts


def test_a_stopped_bft_cluster_gives_no_backup_with_a_forgotten_user_and_a_recovered_one_names_its_first_state(tmp_path):
    with LocalCluster(tmp_path / "old", nodes=1, protocol="bft") as old, old.feed() as feed:
        feed.observe_many([(TEXTS[0], "tent"), (KEPT, "tent")])
        old.backup(tmp_path / "before")
        wait_until_erased(old, feed.forget_users(TEXTS[1]).index)
        feed.forget_users(TEXTS[0])  # the node now rests, so it stops before it erases again
        height = committed_height(old.status())
        old.wait_for(lambda status: committed_height(status) > height + 1)  # until its disk proves that the command is final
    cli = Cli(old.folder)

    refusal = cli.inside("backup", str(tmp_path / "after"), code=1).stderr

    assert "Start the cluster" in " ".join(refusal.split())
    assert not (tmp_path / "after").exists()

    cli.inside("recover", str(tmp_path / "before"), str(tmp_path / "new"), "--trust", str(old.folder))
    with LocalCluster(tmp_path / "new") as new, new.feed() as feed:
        wait_until_erased(new, feed.forget_users(TEXTS[0]).index)

        assert holders(new.folder) == [f"nodes/n1/{first_state.FILE}"]
        assert f"except from {first_state.FILE}" in notes(Cli(new.folder))
