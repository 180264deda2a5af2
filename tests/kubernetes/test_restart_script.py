"""Tests of what restart-pods.sh says while it waits. A script stands in for kubectl."""

import os
import subprocess

import pytest

from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes

pytestmark = pytest.mark.process

KUBECTL = """#!/bin/sh
case "$*" in
  *exec*) echo '{refusal}' >&2; exit 1;;
  *updateStrategy*) printf OnDelete;;
  *Ready*) printf True;;
esac
"""


@pytest.fixture
def first_line(tmp_path, monkeypatch):
    """A function that returns the script's first line if `kubectl exec` fails with some text."""
    monkeypatch.setattr(kubernetes, "copy_program", lambda folder: folder.mkdir(parents=True, exist_ok=True))
    members, platform = kubernetes.members(3, 7101), kubernetes.Kubernetes("image")
    made, _ = deployment.create(tmp_path / "pods", members, platform, machine="kv", http_port=8101)

    def run(refusal):
        # The stand-in for `sleep` ends the script at its first wait.
        for name, text in (("kubectl", KUBECTL.format(refusal=refusal)), ("sleep", "#!/bin/sh\nexit 1")):
            (tmp_path / name).write_text(text)
            (tmp_path / name).chmod(0o755)
        environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
        done = subprocess.run(
            ["sh", made.folder / kubernetes.RESTART], env=environment, capture_output=True, text=True, timeout=60
        )
        return done.stdout.splitlines()[0]

    return run


def test_an_error_of_kubectl_is_shown_and_the_quorum_is_not_blamed(first_line):
    said = first_line("Error from server (Forbidden): cannot create pods/exec")

    assert "Forbidden" in said
    assert "README.txt" not in said


def test_if_the_nodes_lack_a_quorum_the_way_out_is_named(first_line):
    said = first_line("the node is not in touch with a quorum")

    assert "README.txt" in said


def test_a_warning_of_kubectl_does_not_hide_the_answer_of_the_node(first_line):
    said = first_line("E1231 memcache.go:287] no resource list for metrics.k8s.io\nthe node is not in touch with a quorum")

    assert "not in touch" in said
    assert "README.txt" in said
