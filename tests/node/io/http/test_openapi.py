"""Tests that /openapi.json describes the API of a node correctly."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from http_world import FakeNode, request
from real_node import RealCluster, ask

from node.io.http.api import App
from node.io.http.openapi import ERRORS
from node.io.http.parameters import SCHEMAS
from node.io.server.server import Node
from sim.local.folder.ports import HOST

ROOT = Path(__file__).parents[4]
TESTED = re.compile(r"(\d+) selected / (\d+) total.*?(\d+) generated, (\d+) passed", re.S)


def run_schemathesis(port: int) -> tuple[int, str]:
    """Send requests to each operation that the node describes. Returns the exit code and the report."""
    config = ROOT / "tests/support/schemathesis.toml"
    command = [
        sys.executable,
        "-m",
        "schemathesis.cli",
        "--config-file",
        str(config),
        "run",
        f"http://{HOST}:{port}/openapi.json",
    ]
    path = os.pathsep.join([str(ROOT), str(ROOT / "tests/support"), os.environ.get("PYTHONPATH", "")])
    environment = {**os.environ, "PYTHONPATH": path, "PYTHONIOENCODING": "utf-8"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, encoding="utf-8", timeout=120, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "protocol", "skipped", "least"),
    [("ranking", "raft", 2, 25), ("kv", "bft", 0, 11)],
    ids=["ranking with Raft", "key-value store with BFT"],
)
async def test_a_node_accepts_and_answers_what_its_openapi_document_says(
    tmp_path: Path, machine: str, protocol: str, skipped: int, least: int
) -> None:
    """Valid requests must be accepted and invalid ones refused. Each response must have a documented status, headers and
    content."""
    node = Node(RealCluster(tmp_path, 1, machine=machine, protocol=protocol).load("n1"))
    async with trio.open_nursery() as nursery:
        await nursery.start(node.run)
        port = node.config.http.port if node.config.http else 0
        with trio.fail_after(20):
            while (await trio.to_thread.run_sync(ask, port, "/readyz/write"))[0] != 200:
                await trio.sleep(0.02)
        code, report = await trio.to_thread.run_sync(run_schemathesis, port)
        node.leave()
    assert code == 0, report
    found = TESTED.search(report)
    assert found is not None, report
    selected, total, generated, passed = map(int, found.groups())
    assert selected == total - skipped >= least
    assert generated == passed >= 10 * least


async def test_the_documented_statuses_and_codes_are_those_of_the_openapi_document() -> None:
    page = (ROOT / "docs/reference/http-api.md").read_text(encoding="utf-8")
    table = page.partition("\n## Statuses\n")[2].partition("\n## ")[0]
    told: dict[int, set[str]] = {}
    for status, codes in re.findall(r"^\| (\d{3}) \| ([^|]*) \|", table, re.M):
        told.setdefault(int(status), set()).update(re.findall(r"`(\w+)`", codes))
    assert told == {status: set(codes) for status, (_, codes) in ERRORS.items()}


async def test_the_documented_parameters_of_rank_requests_are_those_that_the_node_reads() -> None:
    page = (ROOT / "docs/reference/http-api.md").read_text(encoding="utf-8")
    table = page.partition("\n| parameter | default | meaning |\n")[2].partition("\n\n")[0]
    told = {name: json.loads(default) for name, default in re.findall(r"^\| `(\w+)` \| `?([^ |`]*)`? \|", table, re.M)}
    assert told == {name: schema["default"] for name, schema in SCHEMAS.items()}


async def test_the_codes_of_all_errors_in_the_sources_are_documented() -> None:
    """Reads the codes of all HttpErrors and WireErrors that the HTTP server makes."""
    made = set()
    for source in (ROOT / "node/io/http").rglob("*.py"):
        text = source.read_text(encoding="utf-8")
        made |= set(re.findall(r'(?:HttpError|WireError|unavailable|Foreign)\((?:[^()]|\([^()]*\))*?"([a-z_]+)"[,)]', text))
    assert len(made) > 15
    assert made <= {code for _, codes in ERRORS.values() for code in codes}


async def test_the_document_lists_only_pages_that_the_node_has() -> None:
    node = FakeNode()
    ranking = (await request(App(node), "GET", "/openapi.json")).json
    node.machine, node.protocol = "kv", "bft"
    kv = (await request(App(node), "GET", "/openapi.json")).json
    assert "/v2/models/{name}/infer" in ranking["paths"]
    assert "/v2/models/{name}/infer" not in kv["paths"]
    assert {"/v1/kv/{key}", "/v1/proof"} <= set(kv["paths"])
    assert "unverified" not in kv, "other keys are not allowed in an OpenAPI document"
