"""Which Python install.py gives the service. tests/hosts shows that a real service can then start."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from node.admin.deployment import install
from node.admin.deployment.install import Refused

REAL = Path(sys._base_executable).resolve()


@pytest.fixture
def prepare(tmp_path, monkeypatch):
    """Returns a function that makes an environment, without pip, as an installer does that was started by some path."""
    requirements, run = tmp_path / "requirements.txt", install.run
    requirements.touch()

    def without_pip(*words, advice=""):
        return "" if "pip" in words else run(*words, "--without-pip")

    def with_python(path):
        monkeypatch.setattr(sys, "executable", str(path))
        monkeypatch.setattr(sys, "_base_executable", str(path))
        return install.prepare_packages(requirements)

    monkeypatch.setattr(install, "VERSIONS", tmp_path)
    monkeypatch.setattr(install, "run", without_pip)
    monkeypatch.setattr("os.sync", lambda: None)
    return with_python


@pytest.fixture
def link(tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python3").symlink_to(REAL)
    return tmp_path / "bin/python3"


def starts(environment):
    return subprocess.run(["sh", "-c", '"$0" -c pass', environment / "bin/python"], check=False).returncode == 0


@pytest.mark.process
def test_an_environment_works_without_the_link_by_which_root_has_found_python(prepare, link):
    environment = prepare(link)

    shutil.rmtree(link.parent)

    assert starts(environment)


@pytest.mark.process
def test_an_environment_is_kept_by_whatever_link_its_python_is_started(prepare, link):
    (prepare(link) / "a package").touch()

    assert (prepare(REAL) / "a package").exists()


@pytest.mark.process
def test_an_environment_that_has_lost_its_python_is_made_again(prepare):
    environment = prepare(REAL)
    (environment / "bin/python").unlink()
    (environment / "bin/python").symlink_to("/gone/python3")

    assert starts(prepare(REAL))


def test_another_python_gets_other_folders_than_those_of_the_running_node(monkeypatch):
    before = install.short_hash(b"requirements")

    monkeypatch.setattr(sys, "_base_executable", "/opt/another/bin/python3")

    assert install.short_hash(b"requirements") != before


@pytest.mark.parametrize("folder", ["/root", "/home/anna", "/tmp/build", "/var/tmp/build", "/run/user/0"])
def test_a_python_in_a_folder_that_the_unit_hides_is_refused(folder):
    with pytest.raises(Refused, match="cannot see"):
        install.check_reach(Path(folder, "bin/python3").resolve())


@pytest.mark.parametrize("closed", ["/opt/python", "/opt/python/bin/python3"])
def test_a_python_that_only_root_may_use_is_refused(monkeypatch, closed):
    monkeypatch.setattr(install, "mode_of", lambda path: 0o750 if path == Path(closed) else 0o755)

    with pytest.raises(Refused, match=f"{closed} is closed.*chmod"):
        install.check_reach(Path("/opt/python/bin/python3"))


def test_a_program_of_the_system_is_within_reach():
    install.check_reach(Path("/bin/sh").resolve())
