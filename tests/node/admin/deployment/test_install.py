"""Tests of what install.py does with a host's files. Programs such as pip and systemctl are only noted here; tests/hosts runs it
with the real ones."""

import errno
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from failing_paths import failing
from four_operators import run

from node.admin.deployment import install
from node.admin.deployment.install import Refused
from node.io.server import command


class Host:
    def __init__(self, folder, monkeypatch):
        self.folder, self.home, self.calls = folder, folder / "private" / "ridethrough", []
        places = {"UNITS": folder, "PROGRAM": folder / "opt", "VERSIONS": folder / "opt.d", "HOME": folder / "link"}
        for name, value in {**places, "PRIVATE_HOME": self.home}.items():
            monkeypatch.setattr(install, name, value)
        for name in ("check_host", "lock_out_others", "start"):
            monkeypatch.setattr(install, name, lambda *_: None)
        self.ports = frozenset()
        """Those on which the node listens."""
        monkeypatch.setattr(install, "service_property", lambda name: "0")
        monkeypatch.setattr(install, "listening_addresses", lambda pid: [("0.0.0.0", port) for port in self.ports])
        monkeypatch.setattr(install, "answers", lambda pid: bool(self.ports))
        monkeypatch.setattr(os, "sync", lambda: None)
        monkeypatch.setattr(install, "stop", lambda: self.calls.append("stop"))
        monkeypatch.setattr(install, "run_node", lambda program, *options: self.calls.append(options[-1]))
        monkeypatch.setattr(install, "prepare_packages", lambda requirements: folder / "opt.d" / "packages-1")

    def install(self, node_folder, replace=False, declare_lost=False):
        """Copy a folder into the earlier copy, as scp does, and install it. Returns whether the node was stopped."""
        self.calls.clear()
        copy = shutil.copytree(node_folder, self.folder / "root" / node_folder.name, dirs_exist_ok=True)
        install.install(copy, replace=replace, declare_lost=declare_lost)
        assert not (copy / "data").exists()
        return "stop" in self.calls

    def write_to_journal(self):
        (self.home / "data" / "votes").write_text("promised")

    def has_journal(self, folder=None):
        return ((folder or self.home) / "data" / "votes").exists()


@pytest.fixture
def host(tmp_path, monkeypatch):
    (tmp_path / "host").mkdir()
    return Host(tmp_path / "host", monkeypatch)


def deployed(folder, *options):
    """Returns the folder of the node n1 of a new cluster."""
    run("deploy", folder, "--to", "systemd", "--host", "10.0.0.1=A", "--machine", "kv", *options)
    return folder / "nodes" / "n1"


@pytest.fixture
def node(tmp_path, host):
    """The folder of a node that has run on the host."""
    made = deployed(tmp_path / "c")
    host.install(made)
    host.write_to_journal()
    return made


def test_a_repeated_installation_brings_new_certificates_and_leaves_the_node_and_its_data_alone(host, node):
    run("certificates", "renew", "--folder", node.parents[1])
    assert not host.install(node)
    assert (host.home / "cert.pem").read_bytes() == (node / "cert.pem").read_bytes()
    assert (host.home / "key.pem").stat().st_mode & 0o777 == 0o600
    assert host.has_journal()


def test_a_new_program_gets_a_new_folder_without_the_files_of_the_old_one(host, node, monkeypatch):
    before = install.PROGRAM.resolve()
    (host.folder / "root/n1/program/node/removed.py").touch()
    monkeypatch.setattr("node.admin.deployment.files.VERSION", "9.0.0")
    run("deploy", node.parents[1], "--update")
    assert host.install(node)
    assert "9.0.0" in (install.PROGRAM / "requirements.txt").read_text()
    assert not (install.PROGRAM / "node" / "removed.py").exists()
    assert (install.PROGRAM / "node" / "version.py").exists()
    assert not before.exists()
    assert host.has_journal()


@pytest.fixture
def linked_host(tmp_path, monkeypatch):
    """A host whose folders are reached through a link, as /opt is on CoreOS."""
    (tmp_path / "larger-disk").mkdir()
    (tmp_path / "host").symlink_to("larger-disk")
    return Host(tmp_path / "host", monkeypatch)


def test_behind_a_link_only_the_unused_packages_are_removed(linked_host, tmp_path):
    used, unused = install.VERSIONS / "packages-1", install.VERSIONS / "packages-0"
    used.mkdir(parents=True)
    unused.mkdir()

    linked_host.install(deployed(tmp_path / "c"))

    assert (install.PROGRAM / "venv").samefile(used)
    assert not unused.exists()


def test_behind_a_link_a_repeated_installation_does_not_stop_the_node(linked_host, tmp_path):
    node = deployed(tmp_path / "c")
    linked_host.install(node)

    was_stopped = linked_host.install(node)

    assert not was_stopped


def test_a_program_that_was_copied_in_part_is_refused_before_the_node_stops(host, tmp_path):
    node = deployed(tmp_path / "c")
    (node / "program" / "node" / "version.py").write_text("")
    with pytest.raises(Refused, match=r"version\.py is missing or has changed"):
        host.install(node)
    assert host.calls == []


def test_another_node_takes_the_host_only_with_replace_and_the_old_files_stay(host, node, tmp_path):
    other = deployed(tmp_path / "other")
    with pytest.raises(Refused, match="add --replace"):
        host.install(other)
    assert (host.calls, host.has_journal()) == ([], True)
    assert host.install(other, replace=True)
    assert (host.home / "config.toml").read_bytes() == (other / "config.toml").read_bytes()
    [aside] = host.home.glob("former-*")
    assert (host.has_journal(), host.has_journal(aside)) == (False, True)


@pytest.mark.parametrize("lost", ["private", "."], ids=["its volume", "the whole host"])
def test_a_node_that_has_lost_its_data_does_not_start_from_an_empty_journal(host, node, lost):
    shutil.rmtree(host.folder / lost)
    if lost == ".":  # nothing on the host remembers the node, so the guide's `rm` must protect it
        shutil.rmtree(node / "data")
    with pytest.raises(Refused, match=r"has run before.*cluster replace n1"):
        host.install(node)
    with pytest.raises(Refused, match="--declare-lost is for BFT"):
        host.install(node, declare_lost=True)


def test_an_installation_adds_committees_and_never_takes_away_or_changes_those_of_the_host(host, node, tmp_path):
    known, kept = node / "committees", host.home / "committees"
    known.mkdir()
    (known / "c-1.toml").write_text("first")
    assert not host.install(node), "the node needs no restart"
    (kept / "c-2.toml").write_text("written by the node")
    (kept / "c-3.toml").write_text("newest")
    (known / "c-2.toml").write_text("from the operator")

    host.install(node)
    host.install(deployed(tmp_path / "other"), replace=True)

    assert [path.read_text() for path in sorted(kept.iterdir())] == ["first", "written by the node", "newest"]
    assert kept.stat().st_uid == host.home.stat().st_uid


@pytest.mark.medium
def test_a_bft_member_that_has_lost_its_data_is_declared_lost_and_gets_no_journal(host, tmp_path):
    hosts = [word for number in (2, 3, 4) for word in ("--host", f"10.0.0.{number}=D{number}")]
    node = deployed(tmp_path / "c", "--protocol", "bft", *hosts)
    host.install(node)
    shutil.rmtree(host.home / "data")
    with pytest.raises(Refused, match="add --declare-lost"):
        host.install(node)
    host.install(node, declare_lost=True)
    assert host.calls[-2:] == ["stop", "--declare-lost"]
    assert not (host.home / "data").exists()


def test_the_operators_configuration_is_installed_unless_the_hosts_was_edited(host, node):
    def edit(path, comment):
        path.write_text(f"{path.read_text()}# {comment}\n")

    edit(node / "config.toml", "by the operator")
    assert host.install(node)
    edit(host.home / "config.toml", "on the host")
    assert not host.install(node)
    assert (host.home / "config.toml").read_text().endswith("# by the operator\n# on the host\n")


def test_the_configuration_that_stays_on_the_host_is_checked_before_the_node_stops(host, node, monkeypatch):
    edited = host.home / "config.toml"
    edited.write_text(f"misspelled = 1\n{edited.read_text()}")
    (node / install.UNIT).write_text("a new unit, which needs a restart")

    def run_node(program, *options):
        if CliRunner().invoke(command.main, [str(option) for option in options]).exit_code:
            raise Refused("it has failed")

    monkeypatch.setattr(install, "run_node", run_node)

    with pytest.raises(Refused, match=f"would not start with {install.HOME}/config.toml"):
        host.install(node)
    assert "stop" not in host.calls

    edited.write_text(edited.read_text().removeprefix("misspelled = 1\n"))
    assert host.install(node)


def test_packages_that_have_vanished_are_installed_again(host, node, monkeypatch):
    again = host.folder / "opt.d" / "packages-2"
    monkeypatch.setattr(install, "prepare_packages", lambda requirements: again.mkdir() or again)

    host.install(node)

    assert (install.PROGRAM / "venv").samefile(again)


@pytest.fixture
def rehearsed(host, node, monkeypatch, tmp_path):
    """Lets the node run. Returns the lines of the unit that the installer starts beside it."""
    lines, override = [], tmp_path / "override.conf"
    listening = [socket.create_server(("127.0.0.1", 0)) for _ in ("listen", "http")]
    host.ports = frozenset(listener.getsockname()[1] for listener in listening)
    ports = iter(host.ports)
    override.write_text("[Unit]\nOnFailure=alarm.service\n[Service]\nLogsDirectory=ridethrough\nExecStopPost=/bin/umount /mnt\n")
    properties = {"MainPID": "7", "User": "ridethrough", "DynamicUser": "yes", "DropInPaths": str(override)}
    config = node / "config.toml"
    config.write_text(re.sub(r"0\.0\.0\.0:\d+", lambda _: f"127.0.0.1:{next(ports)}", config.read_text()))

    def systemctl(*words, **_):
        if words[1] == "start":
            lines[:] = install.REHEARSAL.read_text().splitlines()
            _, *arguments = [line for line in lines if line.startswith("ExecStart=")][-1].split()
            if subprocess.run([sys.executable, *arguments], check=False).returncode:
                raise Refused("it has failed")

    install.HOME.symlink_to(host.home)
    monkeypatch.setattr(install, "REHEARSAL", tmp_path / "rehearsal.service")
    monkeypatch.setattr(install, "service_property", lambda name: properties.get(name, "0"))
    monkeypatch.setattr(install, "run", systemctl)
    yield lines
    for listener in listening:
        listener.close()


@pytest.mark.medium
def test_a_port_that_another_program_has_is_found_before_the_node_stops(host, node, rehearsed, capfd):
    host.ports = frozenset()

    with pytest.raises(Refused, match="Nothing has changed"):
        host.install(node)

    assert "already in use" in capfd.readouterr().err
    assert "stop" not in host.calls


def test_nothing_is_rehearsed_while_the_node_runs_as_another_user_than_the_service_has_now(host, node, rehearsed):
    install.HOME.unlink()  # only for a dynamic user does systemd make this link

    with pytest.raises(Refused, match="systemctl restart"):
        host.install(node)

    assert rehearsed == []


@pytest.mark.medium
def test_the_rehearsal_has_the_settings_of_the_service_but_none_of_its_other_commands(host, node, rehearsed):
    host.install(node)

    last = dict(line.split("=", 1) for line in rehearsed if "=" in line)
    assert (last["User"], last["ProtectSystem"], last["LogsDirectory"]) == ("ridethrough", "strict", "ridethrough")
    assert (last["ExecStopPost"], last.get("OnFailure")) == ("", None)
    assert not (host.home / install.TRIAL).exists()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("edit", "cause"),
    [
        (lambda text: f'{text}\n[log]\nfile = "no-such-folder/node.log"\n', "[log]"),
        (lambda text: text.replace('data = "data"', 'data = "dtaa"'), "`data`"),
        (lambda text: text.replace('[http_tls]\nca = "ca.pem"', '[http_tls]\nca = "config.toml"'), "[http_tls]"),
    ],
    ids=["log", "data", "http_tls"],
)
def test_a_file_that_the_new_node_could_not_use_is_found_before_the_old_one_stops(host, node, rehearsed, capfd, edit, cause):
    (node / "config.toml").write_text(edit((node / "config.toml").read_text()))

    with pytest.raises(Refused, match="Nothing has changed"):
        host.install(node)

    assert cause in capfd.readouterr().err
    assert "stop" not in host.calls


def does_not_serve(node):
    raise Refused("it does not serve")


def go_back(refusal):
    """Run the script that the installer's message names."""
    script = Path(str(refusal).split()[-1]).read_text()
    subprocess.run(["sh", "-c", f"systemctl() {{ :; }}; sync() {{ :; }}; {script}"], check=True)


@pytest.mark.medium
def test_the_way_back_leads_to_the_last_node_that_served(host, node, monkeypatch, tmp_path):
    served = install.PROGRAM.resolve(), (host.home / "config.toml").read_bytes()
    host.ports = frozenset({7101, 8101})
    (host.home / "config.toml").write_bytes(served[1] + b"# an edit on the host, which no node has run with")
    monkeypatch.setattr(install, "start", does_not_serve)
    for version in ("8.0.0", "9.0.0"):
        monkeypatch.setattr("node.admin.deployment.files.VERSION", version)
        run("deploy", node.parents[1], "--update")
        (node / "config.toml").write_text(f"{(node / 'config.toml').read_text()}# for {version}\n")
        with pytest.raises(Refused, match="To go back") as refusal:
            host.install(node)
        host.ports = frozenset()

    go_back(refusal.value)

    assert (install.PROGRAM.resolve(), (host.home / "config.toml").read_bytes()) == served
    assert (install.PROGRAM / "node" / "version.py").exists()


def test_the_way_back_keeps_an_edit_on_the_host_with_which_the_node_has_served(host, node, monkeypatch):
    edited = host.home / "config.toml"
    edited.write_text(f"{edited.read_text()}# an edit on the host")
    os.utime(edited, (0, edited.stat().st_mtime - 60))
    started = {"ExecMainStartTimestampMonotonic": str(int(time.monotonic() * 1e6))}
    host.ports = frozenset({7101, 8101})
    monkeypatch.setattr(install, "service_property", lambda name: started.get(name, "0"))
    monkeypatch.setattr(install, "start", does_not_serve)
    (node / install.UNIT).write_text("a new unit, which needs a restart")
    with pytest.raises(Refused, match="To go back") as refusal:
        host.install(node)

    go_back(refusal.value)

    assert edited.read_text().endswith("# an edit on the host")


def test_the_way_back_also_leads_to_a_program_that_was_installed_by_hand(host, node, monkeypatch):
    install.PROGRAM.unlink()
    install.PROGRAM.mkdir()
    (install.PROGRAM / "older.py").touch()
    monkeypatch.setattr(install, "start", does_not_serve)
    with pytest.raises(Refused, match="To go back") as refusal:
        host.install(node)

    go_back(refusal.value)

    assert (install.PROGRAM / "older.py").exists()


class Service:
    """Stands in for systemd, with a node that was started ten seconds ago. Time passes only while the installer sleeps."""

    def __init__(self, monkeypatch, crashes_at=1e9, answers_at=0, **properties):
        self._now, self._crashes_at = 10.0, crashes_at
        usual = {"SubState": "running", "NRestarts": "0", "Restart": "on-failure", "ExecMainStartTimestampMonotonic": "0"}
        self._properties = usual | properties
        monkeypatch.setattr(install, "time", SimpleNamespace(monotonic=lambda: self._now, sleep=self._sleep))
        monkeypatch.setattr(install, "service_property", self._property)
        monkeypatch.setattr(install, "answers", lambda pid: self._now >= answers_at)
        monkeypatch.setattr(install, "run", lambda *words, **_: "")
        monkeypatch.setattr(os, "sync", lambda: None)

    def _sleep(self, seconds):
        self._now += seconds

    def _property(self, name):
        return {**self._properties, "MainPID": "7" if self._now < self._crashes_at else "0"}[name]


NODE = install.Identity("c", "n1", is_bft=False, has_model=False)


@pytest.mark.parametrize(
    "service", [{"crashes_at": 12}, {"crashes_at": 61, "answers_at": 60}, {"crashes_at": 25, "NRestarts": "4"}]
)
def test_a_running_node_that_keeps_crashing_does_not_count_as_serving(monkeypatch, service):
    Service(monkeypatch, **service)

    with pytest.raises(Refused, match="does not serve"):
        install.start(NODE)


def test_a_node_that_has_crashed_once_and_runs_since_counts_as_serving(monkeypatch, capsys):
    Service(monkeypatch, NRestarts="1")

    install.start(NODE)

    assert "needed no restart" in capsys.readouterr().out


def test_an_override_that_would_leave_a_crashed_node_down_is_reported(monkeypatch):
    Service(monkeypatch, Restart="no")

    with pytest.raises(Refused, match="Restart=no"):
        install.start(NODE)


def test_a_process_counts_as_serving_only_while_it_listens_itself():
    with subprocess.Popen(["sleep", "600"]) as other, socket.create_server(("127.0.0.1", 0)) as own:
        found = [own.getsockname() in install.listening_addresses(str(pid)) for pid in (other.pid, os.getpid())]
        other.kill()

    assert found == [False, True]


def test_an_open_port_is_no_answer(monkeypatch):
    monkeypatch.setattr(install, "ANSWER_SECONDS", 0.05)

    with socket.create_server(("127.0.0.1", 0)) as unserved:
        monkeypatch.setattr(install, "listening_addresses", lambda pid: [unserved.getsockname()])
        assert not install.answers("7")


def test_an_error_after_the_stop_says_that_the_node_is_down(host, node, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(install, "switch_to", fail)
    (node / install.UNIT).write_text("a new unit, which needs a restart")

    with pytest.raises(Refused, match=r"(?s)No space.*The node is down.*To go back"):
        host.install(node)


def test_update_needs_a_deployed_cluster_and_changes_only_its_program(tmp_path):
    assert "leave out --update" in run("deploy", tmp_path, "--update", code=2)
    assert "leave out --to" in run("deploy", tmp_path, "--update", "--to", "systemd", code=2)
    assert "--to systemd" in run("deploy", tmp_path, code=2)
    node = deployed(tmp_path / "c")
    shutil.rmtree(node / "data")
    (node / "install.py").unlink()
    kept = {name: (node / name).read_bytes() for name in ("config.toml", "cert.pem", "key.pem")}
    run("deploy", tmp_path / "c", "--update")
    assert (node / "install.py").exists()
    assert not (node / "data").exists()
    assert {name: (node / name).read_bytes() for name in kept} == kept


def test_an_old_python_hands_over_to_a_new_one_or_says_what_to_install(tmp_path, monkeypatch):
    monkeypatch.setattr(install, "PYTHON", (3, 99))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "argv", ["n1/install.py", "--replace"])
    with pytest.raises(install.Refused, match=r"needs Python 3\.99 or newer.*finds python3\.99"):
        install.change_to_a_new_python()

    newer, started = tmp_path / "python3.99", []
    newer.touch(0o755)
    monkeypatch.setattr(install.os, "execv", lambda program, words: started.append(words))
    install.change_to_a_new_python()
    assert started == [[str(newer), "n1/install.py", "--replace"]]


@pytest.mark.parametrize("unreadable", ["data", "config.toml"])
def test_a_host_whose_files_cannot_be_looked_at_is_not_taken_for_a_new_one(host, node, unreadable):
    with failing(host.home / unreadable, errno.EIO), pytest.raises(OSError, match=unreadable):
        host.install(node)

    assert host.calls == []
