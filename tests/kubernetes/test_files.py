"""Tests of the files for Kubernetes that need no control plane."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from node.admin.deployment import files, kubernetes, pod_probe
from node.admin.deployment.files import Deployment
from node.io.config import file as config_file

IMAGE = "registry.example.org/ridethrough:1"


@pytest.fixture(autouse=True)
def no_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubernetes, "copy_program", Path.mkdir)


def deploy(folder: Path, nodes: int = 3, namespace: str | None = None, **options: Any) -> Deployment:
    platform = kubernetes.Kubernetes(IMAGE, namespace)
    return files.create(folder, kubernetes.members(nodes, 7101), platform, http_port=8101, **{"machine": "kv", **options})[0]


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_an_update_renews_the_image_and_keeps_what_the_operator_has_edited_or_deleted(tmp_path: Path) -> None:
    made = deploy(tmp_path / "c", namespace="shop")
    manifests = made.folder / kubernetes.MANIFESTS
    manifests.write_text(manifests.read_text(encoding="utf-8").replace("10Gi", "50Gi"), encoding="utf-8")
    (made.folder / kubernetes.FIRST_START).unlink()
    for home in (made.folder / "nodes").iterdir():
        shutil.rmtree(home / "data")
    before = contents(made.folder)
    for name in ("image/probe.py", "image/gone_from_this_release.py", "README.txt", kubernetes.RESTART):
        (made.folder / name).write_text("old", encoding="utf-8")
    assert kubernetes.update(made) == []
    assert contents(made.folder) == before


def test_an_update_warns_of_manifests_that_let_kubernetes_restart_the_pods(tmp_path: Path) -> None:
    made = deploy(tmp_path / "c")
    manifests = made.folder / kubernetes.MANIFESTS
    manifests.write_text(manifests.read_text(encoding="utf-8").replace("updateStrategy", "# updateStrategy"), encoding="utf-8")
    [warning] = kubernetes.update(made)
    assert "type: OnDelete" in warning
    assert "4Gi" in warning


@pytest.mark.parametrize(
    ("options", "gib"),
    [
        ({"machine": "ranking"}, 9),
        ({"machine": "ranking", "nodes": 4, "protocol": "bft", "stop": 1, "lie": 1}, 8),
        ({"settings": {"limits": {"max_state_bytes": 8 << 30}}}, 18),
    ],
)
def test_the_memory_limit_fits_a_start_with_the_largest_state(options: dict[str, Any], gib: int, tmp_path: Path) -> None:
    made = deploy(tmp_path / "c", **options)
    assert f"limits: {{memory: {gib}Gi}}" in (made.folder / kubernetes.MANIFESTS).read_text(encoding="utf-8")
    config, _ = config_file.load(made.node_folder("ridethrough-0") / "config.toml")
    # A start needs the state twice, and the process itself needs some memory too.
    assert gib << 30 > 2 * (config.limits.max_state_bytes + config.limits.max_result_bytes) + (512 << 20)


@pytest.mark.process
def test_a_cluster_that_can_spare_no_node_is_not_told_to_wait_for_one(tmp_path: Path) -> None:
    made = deploy(tmp_path / "c", nodes=2)
    assert "secrets.json && kubectl delete pod" in (made.folder / "README.txt").read_text(encoding="utf-8")
    done = subprocess.run(["sh", made.folder / kubernetes.RESTART], capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    assert "needs every node" in done.stderr


@pytest.mark.parametrize(
    ("code", "status", "spared"),
    [
        (200, {"spare": 1, "failed": []}, True),
        (200, {"spare": 0, "failed": ["bob"]}, False),
        (200, {"spare": 0, "failed": ["alice"]}, True),
        (200, {"spare": None, "failed": None}, False),
        (503, {}, False),
        (403, {}, True),
    ],
)
def test_a_member_can_be_spared_if_the_others_are_a_quorum(
    code: int, status: dict[str, Any], spared: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pod_probe, "ask", lambda path: (code, json.dumps({"node": "alice", **status}).encode()))
    assert pod_probe.can_be_spared() is spared


@pytest.mark.parametrize(
    ("said", "serve", "is_in_touch"),
    [
        pytest.param({"leader": "bob", "tier": "fresh"}, 200, True, id="writes need the pod that is to be restarted"),
        pytest.param({"leader": "bob", "tier": "fresh"}, 503, False, id="stopping"),
        pytest.param({"leader": "bob", "tier": "stale"}, 200, False, id="behind"),
        pytest.param({"leader": None, "tier": "fresh"}, 200, False, id="no leader"),
    ],
)
def test_a_node_takes_part_while_writes_fail_only_if_it_is_up_to_date(
    said: dict[str, Any], serve: int, is_in_touch: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    codes = {"/readyz/write": 503, "/readyz/serve": serve}
    monkeypatch.setattr(pod_probe, "ask", lambda path: (codes[path], json.dumps(said).encode()))

    assert pod_probe.is_in_touch() is is_in_touch


@pytest.mark.parametrize("trouble", [{"full_members": ["alice"]}, {"storage_stalled": True}, {"lost_up_to_index": 7}])
def test_a_node_that_is_up_to_date_takes_no_part_if_it_cannot_store_the_next_write(
    trouble: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    status = {"node": "alice", "full_members": ["bob"]}
    monkeypatch.setattr(pod_probe, "ask", lambda path: (200, json.dumps(status).encode()))
    pod_probe.answer("write")

    status |= trouble
    with pytest.raises(SystemExit, match=r"^the node is "):  # restart-pods.sh looks for these words
        pod_probe.answer("write")
