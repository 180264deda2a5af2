"""What a node and the commands say if a file is there, but the disk or its permissions do not let them look at it."""

import errno
import os
import shutil
from contextlib import closing
from unittest.mock import Mock

import pytest
from failing_paths import failing
from four_operators import run

from node.admin import client_files
from node.admin.deployment import files as deployment
from node.disk import DiskError, Remove
from node.io.config import file as config_file
from node.io.config.config import ConfigError
from node.io.disk.file_disk import FileDisk
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.io.durable_file import NEW, is_vacant
from node.io.security.certificates import CertificateError
from node.io.security.credentials import Credentials
from node.io.security.tls_files import key_of
from node.io.server import command

JOURNAL = "journal-0000000000000001.seg"


@pytest.fixture
def cluster(tmp_path):
    run("deploy", tmp_path / "c", "--to", "systemd", "--host", "127.0.0.1=A", "--machine", "kv")
    return tmp_path / "c"


@pytest.fixture
def data(cluster):
    return cluster / "nodes/n1/data"


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE])
def test_a_node_that_cannot_look_at_its_journal_names_the_error_and_not_a_wiped_disk(data, code):
    config, _ = config_file.load(data.with_name("config.toml"))

    with (
        failing(data / JOURNAL, code),
        pytest.raises(DiskError, match=rf"{JOURNAL}: stat failed: {errno.errorcode[code]}.*Check"),
    ):
        command.Node(config, lambda: None)


def test_a_file_that_cannot_be_looked_at_does_not_count_as_removed(data):
    with closing(FileDisk(data)) as disk, failing(data / JOURNAL, errno.EIO), pytest.raises(DiskError, match="EIO"):
        disk.perform([Remove(JOURNAL)])


def test_a_reader_of_a_stopped_node_does_not_leave_out_a_file(data):
    with failing(data / JOURNAL, errno.EIO), pytest.raises(OSError, match=JOURNAL):
        ReadOnlyDisk(data).names()


def test_a_folder_that_cannot_be_looked_at_is_not_vacant(data):
    with failing(data, errno.ESTALE), pytest.raises(OSError, match="data"):
        is_vacant(data)


def test_a_key_that_cannot_be_looked_at_is_not_reported_as_missing(cluster):
    home = cluster / "nodes/n1"

    with failing(home / "key.pem", errno.EACCES), pytest.raises(ConfigError) as refusal:
        config_file.load(home / "config.toml")

    assert "permissions" in str(refusal.value)
    assert "no such file" not in str(refusal.value)


def test_nobody_starts_without_a_list_of_revocations_that_may_be_there(cluster):
    config, _ = config_file.load(cluster / "nodes/n1/config.toml")

    with (
        failing(cluster / "nodes/n1/revoked.txt", errno.EIO),
        pytest.raises(CertificateError, match=r"revoked\.txt: Input/output"),
    ):
        Credentials(config.tls)


def test_a_running_node_names_the_error_of_its_list_of_revocations(cluster):
    config, _ = config_file.load(cluster / "nodes/n1/config.toml")
    log = Mock()
    credentials = Credentials(config.tls, log=log)

    with failing(cluster / "nodes/n1/revoked.txt", errno.EIO):
        credentials.refresh()

    assert "input/output error" in log.error.call_args.kwargs["reason"]


@pytest.mark.parametrize("is_needed", [True, False], ids=["renewal is half done", "left over"])
def test_an_unreadable_new_key_is_chosen_only_if_the_old_one_does_not_fit(cluster, is_needed):
    key, new = cluster / "nodes/n1/key.pem", cluster / f"nodes/n1/key.pem{NEW}"
    shutil.copy(key, new)
    if is_needed:
        shutil.copy(cluster / "clients/default/key.pem", key)

    with failing(new, errno.EIO):
        chosen = key_of(key.with_name("cert.pem"), key)

    assert chosen == (new if is_needed else key)


@pytest.mark.parametrize(("unreadable", "code"), [("clients/default", 1), ("nodes/n1", 1), ("ca/revoked.txt", 2)])
def test_a_revocation_does_not_pass_over_what_it_cannot_read(cluster, unreadable, code):
    with failing(cluster / unreadable, errno.EACCES):
        error = run("certificates", "revoke", "client/default", "--folder", cluster, code=code)

    assert unreadable in error
    assert "permissions" in error


def test_a_client_whose_file_cannot_be_read_is_not_left_out(cluster):
    made = deployment.load(cluster)

    with failing(cluster / "clients/default/client.toml", errno.EIO), pytest.raises(OSError, match=r"client\.toml"):
        client_files.of_cluster(made)


def test_a_backup_that_cannot_be_looked_at_is_not_taken_for_something_else(tmp_path):
    with failing(tmp_path / "backup/backup.toml", errno.EIO):
        error = run("recover", tmp_path / "backup", tmp_path / "new", code=1)

    assert f"backup.toml: {os.strerror(errno.EIO)}. Check the disk" in error
