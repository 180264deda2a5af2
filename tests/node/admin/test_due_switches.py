"""`status` names the switches that an upgraded cluster still needs, and their commands work."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from cluster_cli import Cli

from node.admin.due_switches import due_switches
from node.ranking import switching
from node.ranking.machine import RankingMachine
from ridethrough import LocalCluster

FOLDER = Path("/my clusters/one")
BY_NAMES = {"facts": {"leaders": "names", "committed_height": 5}}


def due(*statuses, is_local=True):
    return {switch.name: switch.command for switch in due_switches(statuses, FOLDER, is_local=is_local)}


def ranking(**settings):
    """Returns the status of a node whose configuration has this table [ranking]."""
    machine = RankingMachine()
    if command := switching.first_command(settings):
        machine.apply([command])
    return {"machine": "ranking", "hash": "blake3", "model_format": machine.model_format}


@pytest.mark.parametrize(
    ("settings", "names"),
    [({"model": 1}, ["model"]), ({"model": 2}, ["model"]), ({"rules": 1}, ["rules"]), ({"rules": 2}, ["rules"])],
)
def test_an_earlier_model_or_earlier_rules_need_one_switch(settings, names):
    assert list(due(ranking(**settings))) == names


@pytest.mark.parametrize("forgetting", [0, 1, 2])
def test_no_value_of_forgetting_is_out_of_date(forgetting):
    assert due(ranking(rules=3, forgetting=forgetting)) == {}


def test_the_formats_of_a_users_machine_say_nothing_about_the_model():
    assert due({"machine": "mine:Machine", "model_format": 1}) == {}


def test_one_node_that_lags_or_lies_changes_nothing():
    old, new = ranking(model=1), ranking(rules=3)
    nonsense = {"machine": "ranking", "model_format": "1", "facts": [], "hash": {}}

    assert due(old, new, new, nonsense) == {}
    assert list(due(old, old, new, nonsense)) == ["model"]


def test_a_new_bft_cluster_needs_no_switch_before_its_first_block():
    assert due({"facts": {"leaders": "names", "committed_height": 0}}) == {}


def test_only_a_local_cluster_has_a_command_for_its_leaders():
    assert due(BY_NAMES) == {"leaders": "ridethrough cluster switch-leaders --folder '/my clusters/one'"}
    assert due(BY_NAMES, is_local=False) == {"leaders": None}


def test_the_hash_function_has_steps_instead_of_a_command():
    [switch] = due_switches([{"hash": "sha256"}], FOLDER, is_local=True)

    assert switch.command is None
    assert 'hash = "blake3"' in switch.text


@pytest.mark.process
@pytest.mark.parametrize(
    ("options", "names"),
    [
        ({"nodes": 1, "settings": {"ranking": {"model": 1}}}, ["model"]),
        ({"nodes": 1, "settings": {"ranking": {"rules": 2}}}, ["rules"]),
        ({"protocol": "bft", "machine": "kv", "leaders": "names"}, ["leaders"]),
    ],
    ids=["model", "rules", "leaders"],
)
def test_the_command_that_status_prints_makes_the_switch(tmp_path, options, names):
    with LocalCluster(tmp_path / "a cluster", **options) as cluster:
        cluster.wait_for(lambda status: bool(status.due_switches))
        cli = Cli(cluster.folder)
        listed = json.loads(cli.inside("status", "--json").stdout)["due_switches"]
        [printed] = re.findall(r"switch due: .* Run `(.*)`", cli.inside("status").stdout)
        _, *words = shlex.split(listed[0]["command"])
        assert [switch["name"] for switch in listed] == names
        assert printed.endswith(shlex.join(words[1:]))

        subprocess.run([sys.executable, "-m", "ridethrough", *words], check=True, timeout=300)

        cluster.wait_for(lambda status: not status.due_switches)
        assert "switch due" not in cli.inside("status").stdout
