"""Tests of scripts/cluster.py. Simple substitute processes replace the nodes where no real ones are needed."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster_cli import ROOT, STANDIN, Cli

from consensus.core import EntryKind, encode_entry
from consensus.raft import records
from node.admin.errors import ClusterError
from node.io.config import file as config_file
from node.io.disk.file_disk import FileDisk
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.cli.cluster.start_stop import EXAMPLE_REQUEST
from sim.local.folder import layout
from sim.local.process import is_alive
from sim.local.supervisor.control import Control
from sim.script import LocalCluster

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cli]:
    """A running cluster of substitute processes: n1 in A, n2 in B, n3 in C."""
    folder = tmp_path_factory.mktemp("cli") / "c"
    layout.create(folder, 3, 3, settings={"storage": {"reserve_bytes": 0}})
    run = Cli(folder)
    run.inside("up", "--wait", "0", "--node-command", STANDIN)
    yield run
    with contextlib.suppress(ClusterError):
        Control(folder).down()


def test_a_cluster_is_made_started_cut_restored_and_stopped_from_the_command_line(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    made = cli.json("init", "--nodes", "3", "--domains", "3")
    assert [node["domain"] for node in made["nodes"].values()] == ["A", "B", "C"]
    up = cli.json("up", "--wait", "0", "--node-command", STANDIN)
    assert up["made"] is False
    cut = json.loads(cli.inside("cut", "B", "--seed", "4", "--json").stdout)
    assert (cut["domain"], cut["seed"], list(cut["losses"])) == ("B", 4, ["n2"])
    assert json.loads(cli.inside("restore", "B", "--json").stdout)["ready_at"]["n2"] > cut["cut_at"]
    killed = json.loads(cli.inside("kill", "n1", "--json").stdout)
    assert not is_alive(killed["pid"])
    assert is_alive(json.loads(cli.inside("start", "n1", "--json").stdout)["pid"])
    down = cli.json("down")
    assert len(down["pids"]) == 3
    assert not any(map(is_alive, [*down["pids"], up["supervisor"]]))
    cli.inside("status", code=3)


def test_a_domain_runs_on_battery_until_that_is_switched_off(cli: Cli) -> None:
    for words, nodes in ((["B"], ["n2"]), (["B", "--off"], [])):
        cli.inside("battery", *words)
        assert [flag.parent.name for flag in cli.folder.glob("nodes/*/on-battery")] == nodes


def test_a_command_that_a_message_suggests_can_be_run_as_it_is_printed(cli: Cli) -> None:
    def hint(text: str) -> str:
        found = re.search("`(.*?)`", text)
        assert found is not None, text
        return found[1]

    def run(command: str) -> str:
        done = subprocess.run(shlex.split(command), cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, (command, done.stderr)
        return done.stdout

    folder = ("--folder", str(cli.folder))
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(ROOT)
        # The user's shell may not have the environment variable, so the printed command must contain the folder.
        elsewhere = Cli(cli.folder.parent / "elsewhere")
        elsewhere.program = "scripts/cluster.py"
        assert "n1 serves after " in run(hint(elsewhere.inside("kill", "n1", *folder).stdout))
        assert "is connected again" in run(hint(elsewhere.inside("silence", "B", *folder).stdout))
        assert "has normal power again" in run(hint(elsewhere.inside("battery", "B", *folder).stdout))
        elsewhere.inside("cut", "A", *folder)
        assert "domain A has power again" in run(hint(elsewhere.inside("start", "n1", *folder, code=2).stderr))


def test_the_hints_of_recover_name_its_source_and_its_target_and_no_other_cluster(cli: Cli, tmp_path: Path) -> None:
    elsewhere = Cli(tmp_path / "elsewhere")
    for other in ((), ("--folder", "other")):
        refused = elsewhere.inside("recover", str(cli.folder), "new", *other, code=2).stderr
        assert f"/cluster.py down --folder {cli.folder}`" in refused
    source, target = layout.create(tmp_path / "old", 1, 1).folder, str(tmp_path / "new")
    for _ in range(2):  # the second time, the target exists already
        done = elsewhere.inside("recover", str(source), target, "--nodes", "1", code=2 * Path(target).exists())
        assert f"/cluster.py up --folder {target}`" in done.stdout + done.stderr


def test_all_domains_can_be_cut_and_restored_with_one_command(cli: Cli) -> None:
    assert cli.inside("cut", "all").stdout.startswith("every domain has no power: n1, n2, n3")
    words = cli.inside("restore", "all").stdout
    assert words.startswith("every domain has power again, after")
    assert words.count(" serves after ") == 3
    assert "every domain has power" in cli.inside("restore", "all", code=2).stderr


def test_a_node_that_dies_at_once_is_not_reported_as_started(cli: Cli) -> None:
    mode = cli.folder / "nodes" / "n1" / "mode"
    cli.inside("kill", "n1")
    mode.write_text("crash")
    try:
        assert cli.inside("start", "n1", code=1).stderr == "error: node n1 ended with code 7: last words\n"
        cli.inside("cut", "A")
        assert "n1 ended with code 7: last words" in cli.inside("restore", "A").stdout
    finally:
        mode.unlink()
        cli.inside("start", "n1")


def test_status_shows_partitions_until_they_are_healed(cli: Cli) -> None:
    both_ways = "partition: n1, n2 cannot reach n3; n3 cannot reach n1, n2."
    try:
        assert both_ways in cli.inside("partition", "n1,B").stdout
        one_way = json.loads(cli.inside("partition", "n2", "--one-way", "--json").stdout)
        assert one_way["pairs"] == [["n2", "n1"], ["n2", "n3"]]
        shown = cli.inside("status").stdout
        assert both_ways in shown
        assert "partition: n2 cannot reach n1, n3. " in shown
    finally:
        healed = json.loads(cli.inside("heal", "--json").stdout)["healed"]
    assert len(healed) == 2
    assert "cannot reach" not in cli.inside("status").stdout
    assert cli.inside("heal").stdout == "there is no partition\n"


def test_without_a_command_the_help_is_shown_with_its_line_breaks(cli: Cli) -> None:
    done = cli.inside(code=2)
    assert done.stderr.startswith("Usage: ")
    assert "\n  restore " in done.stderr


def test_without_json_the_output_says_in_words_what_happened(cli: Cli) -> None:
    words = cli.inside("cut", "C").stdout
    assert words.startswith("domain C has no power: n3 (killed within ")
    assert "unsynced bytes: 0 at the cut" in words
    words = cli.inside("restore", "C").stdout
    assert "domain C has power again, after" in words
    assert "n3 serves after" in words
    assert '{"event": "serving"' in cli.inside("logs", "n3", "-n", "1").stdout


@pytest.mark.parametrize(
    ("args", "code", "text"),
    [
        (["cut", "Z"], 2, "no domain 'Z'; there are: A, B, C"),
        (["cut"], 2, "Missing argument 'DOMAIN'"),
        (["restore", "A"], 2, "domain A has power; nothing to restore"),
        (["kill", "n8"], 2, "no node 'n8'; there are: n1, n2, n3"),
        (["start", "n1"], 2, "node n1 is already running"),
        (["logs", "n8"], 2, "no node 'n8'"),
        (["up", "--wait", "0"], 2, "is already running"),
        (["init"], 2, "already is a cluster"),
        (["init", "--move"], 2, "cluster.py down` first"),
        (["verify"], 2, "the cluster is running"),
        (["rank"], 2, "give --user, --session or --similar-to"),
        (["rank", "--user", "1", "--consistency", "bounded"], 2, "write any, linearizable or bounded:MILLISECONDS"),
        (["observe"], 2, "no interaction was given"),
        (["observe", "--user", "3"], 2, "give --user and --item together"),
        (["observe", "3:-4"], 2, "'3:-4' is not an interaction"),
        (["observe", "1.5:2"], 2, "'1.5:2' is not an interaction"),
        (["observe", f"1:{10**22}"], 2, "users and items go from 0 to 9007199254740991"),
        (["observe", "1:" + "9" * 5000], 2, "users and items go from 0 to 9007199254740991"),
        (["observe", "1:2:0"], 2, "values from 1 to 1000000"),
        (
            ["observe", "--user", "3", "--item", "x" * 257],
            2,
            "is not an id; write an integer from 0, or a text of 1 to 256 bytes",
        ),
        (["rank", "--user", ""], 2, "'' is not an id"),
        (["partition"], 2, "Missing argument 'GROUP...'"),
        (["partition", "n9"], 2, "there is no node or domain 'n9'; there are: n1, n2, n3, A, B, C"),
        (["partition", "n1,", "n2"], 2, "the group 'n1,' has an empty name"),
        (["partition", "n1", "A"], 2, "named twice: n1"),
        (["partition", "A,B,C"], 2, "this one has all nodes"),
        (["dance"], 2, "No such command 'dance'"),
        (["stauts"], 2, "Did you mean one of: 'start', 'status'?"),
        (["status", "--folder", "/nonexistent/x"], 2, "no such folder"),
    ],
)
def test_invalid_input_is_reported_in_one_line_with_its_exit_code(cli: Cli, args: list[str], code: int, text: str) -> None:
    done = cli.inside(*args, "--json", code=code)
    assert text in done.stderr
    assert done.stderr.count("\n") == 1
    answer = json.loads(done.stdout)
    assert text in answer["error"]
    assert answer["exit_code"] == code


def test_a_rank_request_that_no_node_answers_has_its_own_exit_code_and_says_why(cli: Cli) -> None:
    assert "n1: " in cli.inside("rank", "--user", "1", code=3).stderr


def test_up_reports_if_there_is_no_leader_in_time_and_stops_the_cluster(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    done = cli.inside("up", "--nodes", "1", "--domains", "1", "--wait", "1", "--node-command", STANDIN, code=3)
    assert "no leader served within 1 s" in done.stderr
    assert not Control(tmp_path / "c").running


def test_with_fewer_nodes_than_domains_each_node_has_its_own_domain(tmp_path: Path) -> None:
    made = json.loads(Cli(tmp_path / "c").inside("init", "--nodes", "1", "--json").stdout)
    assert made["nodes"]["n1"]["domain"] == "A"


def test_a_cluster_comes_up_without_the_node_whose_journal_is_damaged(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cluster = layout.create(cli.folder, 3, 3, "kv")
    segment = write_log(cluster, "n2", [b"a" * 400, b"b" * 400, b"c" * 400])
    segment.write_bytes(segment.read_bytes().replace(b"a" * 400, b"a" * 399 + b"x"))
    try:
        up = cli.inside("up")
        assert "warning: node n2 is not running: it ended with code 2: " in up.stderr
        assert "the data is damaged and cannot be repaired" in up.stderr
        assert "{" not in up.stderr
        assert "│ n2   │ B      │ not running" in up.stdout
        refused = cli.inside("start", "n2", code=1).stderr
        assert refused.startswith("error: node n2 ended with code 2: ")
        assert "journal-0000000000000001.seg: damaged from offset" in refused
    finally:
        cli.inside("down")


def test_up_says_how_to_replace_a_node_whose_disk_was_wiped_and_which_options_had_no_effect(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cluster = layout.create(cli.folder, 3, 3, "kv")
    shutil.rmtree(cluster.node_folder("n2") / "data")
    try:
        warned = cli.inside("up", "--nodes", "5", "--domains", "3").stderr
        assert "/cluster.py replace n2`" in warned
        assert "--nodes is only for a new cluster; this one has 3 nodes" in warned
        assert "--domains" not in warned
    finally:
        cli.inside("down")


def test_up_reports_the_last_output_of_a_node_that_ended(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    last = json.dumps([sys.executable, "-c", "import sys; sys.exit('no room on the disk')"])
    done = cli.inside("up", "--nodes", "1", "--domains", "1", "--node-command", last, code=1)
    assert "node n1 ended with code 1: no room on the disk" in done.stderr


def test_a_command_for_a_cluster_that_is_not_running_says_how_to_start_it(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cli.inside("init", "--nodes", "1", "--domains", "1")
    for command in (["status"], ["top"], ["cut", "A"], ["down"], ["rank", "--user", "1"], ["observe", "1:2"]):
        assert "cluster.py up`" in cli.inside(*command, code=3).stderr


@pytest.mark.parametrize("text", ["notjson", "5", "[]", "[3]", "", "[" * 50_000])
def test_an_invalid_node_command_is_refused_before_the_folder_is_made(tmp_path: Path, text: str) -> None:
    done = Cli(tmp_path / "c").inside("up", "--node-command", text, "--json", code=2)
    assert "must be a JSON list of strings" in json.loads(done.stdout)["error"]
    assert not (tmp_path / "c").exists()


@pytest.mark.parametrize(
    "text", ["[" * 99_999, "[]", "{", '{"pid": -1, "control": "x"}', '{"pid": "1", "control": "x"}', '{"pid": 5}']
)
def test_a_cluster_whose_supervisor_file_is_invalid_counts_as_not_running(tmp_path: Path, text: str) -> None:
    cli = Cli(tmp_path / "c")
    cli.inside("init", "--nodes", "1", "--domains", "1")
    (tmp_path / "c" / "supervisor.json").write_text(text)
    assert "cluster.py up`" in cli.inside("down", code=3).stderr


def test_down_stops_a_cluster_even_if_its_configuration_has_become_invalid(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cli.inside("init", "--nodes", "1", "--domains", "1")
    up = json.loads(cli.inside("up", "--wait", "0", "--node-command", STANDIN, "--json").stdout)
    (tmp_path / "c" / "cluster.toml").write_text("version = = 1")
    assert "not TOML" in cli.inside("status", code=2).stderr
    down = json.loads(cli.inside("down", "--json").stdout)
    assert not any(map(is_alive, [*down["pids"], up["supervisor"]]))
    assert "not TOML" in cli.inside("down", code=2).stderr


def test_a_number_of_nodes_that_may_stop_is_refused_if_there_are_not_so_many(tmp_path: Path) -> None:
    done = Cli(tmp_path / "c").inside("init", "--protocol", "bft", "--stop", "9", code=2)
    assert "9 of 4 nodes may stop: none would be left to order the log" in done.stderr


def test_an_audit_that_had_nothing_to_compare_fails(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cli.inside("init", "--nodes", "2", "--domains", "2")
    assert "NOTHING TO COMPARE" in cli.inside("verify", code=1).stdout
    assert json.loads(cli.inside("verify", "--json", code=1).stdout)["passed"] is False


@pytest.mark.parametrize(("protocol", "archive"), [("raft", False), ("bft", False), ("sim.examples.paxos:Paxos", True)])
def test_a_new_cluster_keeps_an_archive_only_if_its_log_cannot_be_read_without(
    tmp_path: Path, protocol: str, archive: bool
) -> None:
    cli = Cli(tmp_path / "c")

    cli.inside("init", "--protocol", protocol)
    cli.inside("init", "--move")  # this writes the nodes' configurations anew

    assert config_file.load(cli.folder / "nodes/n1/config.toml")[0].storage.archive == archive


def write_log(cluster: layout.LocalClusterFolder, node: str, payloads: list[bytes]) -> Path:
    """Write entries of term 1, one per batch, all synced. Returns the path of the journal segment."""
    data = cluster.node_folder(node) / "data"
    disk = FileDisk(data)
    try:
        journal, _ = Journal.open(disk, Identity(cluster.cluster, node), reserve=0)
        for index, payload in enumerate(payloads, 1):
            entry = encode_entry(index, 1, EntryKind.BLOCK, payload)
            ops, mark = journal.append([(records.ENTRY, entry), records.commit(index)])
            disk.perform(ops)
            journal.note_synced(mark)
    finally:
        disk.close()
    return max(data.glob("journal-*.seg"))


def test_an_audit_of_equal_logs_succeeds_and_one_of_a_fork_or_of_corrupt_bytes_fails(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cluster = layout.create(cli.folder, 3, 3)
    same = [b"a" * 400, b"b" * 400, b"c" * 400]
    segments = {node: write_log(cluster, node, same) for node in ("n1", "n2", "n3")}
    assert "agreed: " in cli.inside("verify").stdout
    assert json.loads(cli.inside("verify", "--json").stdout)["agreed_index"] == 3

    whole = segments["n2"].read_bytes()
    segments["n2"].write_bytes(whole.replace(b"a" * 400, b"a" * 399 + b"x"))
    words = cli.inside("verify", code=1).stdout
    assert "NOT AGREED" in words
    assert f"corrupt: {segments['n2'].name}" in words
    segments["n2"].write_bytes(whole)
    cli.inside("verify")

    other = layout.create(tmp_path / "d", 2, 2)
    write_log(other, "n1", [b"a", b"b"])
    write_log(other, "n2", [b"a", b"z"])
    assert "FORK at index 2 between n1 and n2" in Cli(other.folder).inside("verify", code=1).stdout


def test_real_nodes_learn_rank_and_lose_nothing_acknowledged_to_a_power_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sim.local.operate.STATUS_SECONDS", 20.0)  # or a node on a busy machine is shown as not answering
    cli = Cli(tmp_path / "c")
    try:
        up = json.loads(cli.inside("up", "--nodes", "3", "--domains", "3", "--json").stdout)
        assert cli.inside("status").stdout.count("lit") == 3
        nodes = json.loads(cli.inside("status", "--json").stdout)["nodes"]
        leader = next(node["domain"] for node in nodes.values() if (node["status"] or {}).get("role") == "leader")
        before = json.loads(cli.inside("observe", "42:7", "42:9", "7:7:3", "--json").stdout)
        assert before["observed"] == 3

        cli.inside("cut", leader, "--seed", "1")
        words = cli.inside("status").stdout
        assert words.count("dark") == 2  # in the columns for power and phase of one node
        after = json.loads(cli.inside("observe", "--user", "42", "--item", "8", "--json").stdout)
        assert after["index"] > before["index"]
        answer = json.loads(cli.inside("rank", "--user", "42", "--k", "3", "--consistency", "linearizable", "--json").stdout)
        assert sorted(answer["items"]) == [7, 8, 9]
        assert answer["index"] >= after["index"]
        shown = json.loads(cli.inside("top", "--json").stdout)
        assert (shown["dark"], shown["nodes"][up["nodes"]["ABC".index(leader)]["node"]]) == ([leader], {"state": "no power"})
        assert f"domain {leader} lost its power" in str(shown["events"])
        links = json.loads(cli.inside("status", "--links", "--json").stdout)["links"]
        assert sum(link["dropped"] for link in links if link["silent"]) > 0
        assert "client>n1" in cli.inside("status", "--links").stdout
        assert "agreed: " in cli.inside("verify", "--live").stdout
        cli.inside("restore", leader)
        other = up["nodes"]["ABC".index(leader) - 1]  # the node that has only just started may still refuse requests
        request = urllib.request.Request(other["http"] + "/v2/models/feed/infer", json.dumps(EXAMPLE_REQUEST).encode())
        with urllib.request.urlopen(request, timeout=10) as response:
            assert json.load(response)["model_name"] == "feed"
    finally:
        down = cli.inside("down")
    assert "no process is left" in down.stdout
    report = json.loads(cli.inside("verify", "--json").stdout)
    assert report["passed"]
    assert report["agreed_index"] >= after["index"]


@pytest.mark.slow
def test_after_two_of_three_disks_are_lost_a_new_cluster_serves_what_the_other_one_had(tmp_path: Path) -> None:
    old, new = Cli(tmp_path / "old"), Cli(tmp_path / "new")
    try:
        old.inside("up", "--nodes", "3")
        old.inside("observe", "42:7", "42:9")
        LocalCluster.attach(old.folder).wait_caught_up()  # n3 may have started after the others had acknowledged the write
        old.inside("backup", str(tmp_path / "backup"))  # while the cluster runs
    finally:
        old.inside("down")
    for node in ("n1", "n2"):
        shutil.rmtree(old.folder / "nodes" / node / "data")
    refused = old.inside("recover", str(old.folder), str(new.folder), code=2).stderr
    assert "2 of 3 disks are lost, a majority" in refused
    assert "--unsafe" in refused
    made = json.loads(old.inside("recover", str(old.folder), str(new.folder), "--unsafe", "--yes", "--json").stdout)
    assert (made["complete"], sorted(made["lost"])) == (False, ["n1", "n2"])
    try:
        new.inside("up")
        new.inside("observe", "42:8")
        answer = json.loads(new.inside("rank", "--user", "42", "--k", "3", "--consistency", "linearizable", "--json").stdout)
        assert sorted(answer["items"]) == [7, 8, 9]
    finally:
        new.inside("down")
    words = new.inside("verify").stdout
    assert "agreed: " in words
    assert f"checked from entry {layout.load(new.folder).origin.index + 1} on" in words
    assert not config_file.load(new.folder / "nodes/n1/config.toml")[0].storage.archive


# ------------------------------------------------------------------------------------------------ bft


def test_a_bft_cluster_has_four_nodes_in_four_domains_by_default(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cli.inside("init", "--protocol", "bft", "--machine", "kv")
    made = layout.load(cli.folder)
    assert (made.protocol, made.stop, made.lie, len(made.nodes), len(made.domains)) == ("bft", 1, 1, 4, 4)
    refused = Cli(tmp_path / "d").inside("init", "--protocol", "bft", "--nodes", "5", "--stop", "2", "--lie", "1", code=2)
    assert "It takes 6 members" in refused.stderr


def test_a_file_that_is_no_proof_of_this_cluster_is_refused_with_the_reason(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "c")
    cli.inside("init", "--protocol", "bft", "--machine", "kv")
    file = tmp_path / "proof.json"
    assert "cannot be read" in cli.inside("verify", str(file), code=2).stderr
    file.write_text("{}")
    assert "not a proof" in cli.inside("verify", str(file), code=1).stderr
    fields = {"version": 1, "cluster": "3f2a9c01", "epoch": 1, "index": 1, "kind": 1, "payload": ""}
    file.write_text(json.dumps({**fields, "blocks": [], "certificate": ""}))
    assert "of cluster 3f2a9c01, not epoch 1 of" in cli.inside("verify", str(file), code=1).stderr
    raft = Cli(tmp_path / "raft")
    raft.inside("init", "--nodes", "1", "--domains", "1", "--machine", "kv")
    assert "the protocol of this cluster is raft" in raft.inside("verify", str(file), code=2).stderr


def test_up_refuses_a_protocol_or_machine_that_the_existing_cluster_does_not_have(tmp_path: Path) -> None:
    cli = Cli(tmp_path / "made")
    cli.inside("init", "--nodes", "1", "--machine", "sim.examples.bank:Bank")
    for option, value in (("--machine", "kv"), ("--protocol", "bft")):
        assert f"the cluster there has the {option[2:]} " in cli.inside("up", option, value, code=2).stderr
    assert "cannot import nowhere" in cli.inside("init", str(tmp_path / "new"), "--protocol", "nowhere:Leader", code=2).stderr
    assert not (tmp_path / "new").exists()
