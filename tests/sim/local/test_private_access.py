"""Tests of who reaches a running local cluster: other accounts, and clients with limited certificates."""

import time
from pathlib import Path

import pytest
from cluster_cli import Cli
from other_accounts import STRANGER, ask_as, needs_root

from ridethrough import BadCommand, BadQuery, Consistency, LocalCluster, SyncClient
from ridethrough.ranking import commands, queries
from sim.local.folder import layout

pytestmark = pytest.mark.process

LISTED = STRANGER + 1
PATIENCE_S = 60
"""A deadline so long that a refusal, which comes at once, cannot be mistaken for it."""


@needs_root
def test_the_relay_does_not_lend_its_account_to_a_stranger(tmp_path: Path) -> None:
    made = layout.create(tmp_path / "c", 1, 1, "kv")
    file, node = made.folder / "cluster.toml", made.node("n1")
    file.write_text(f'http_accounts = ["{LISTED}"]\n' + file.read_text(encoding="utf-8"), encoding="utf-8")
    layout.write_configs(layout.load(made.folder))

    with LocalCluster(made.folder, record=False):
        for port in (node.http_port, node.http):
            statuses = {account: ask_as(account, port, "GET", "/status")[0] for account in (0, LISTED, STRANGER)}

            assert statuses == {0: 200, LISTED: 200, STRANGER: 403}
            assert ask_as(STRANGER, port, "GET", "/metrics")[0] == 200


@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 1), ("bft", 4)])
def test_an_issued_certificate_does_its_job_and_is_refused_the_rest_at_once(tmp_path: Path, protocol: str, nodes: int) -> None:
    with LocalCluster(tmp_path / "c", nodes=nodes, domains=nodes, protocol=protocol, record=False):
        for rights in ("monitoring", "application"):
            Cli(tmp_path / "c").inside("certificates", "issue", rights, rights)
        began = time.monotonic()

        with SyncClient(tmp_path / "c/clients/application") as shop, SyncClient(tmp_path / "c/clients/monitoring") as watcher:
            shop.submit(commands.observe([("Anna", "Brazil")]), deadline_s=PATIENCE_S)
            with pytest.raises(BadCommand, match="clients/operator"):
                shop.submit(commands.freeze(), deadline_s=PATIENCE_S)
            with pytest.raises(BadQuery, match="clients/operator"):
                shop.query(queries.rows("users"), patience_ms=PATIENCE_S * 1000)
            for _ in range(2):
                with pytest.raises(BadCommand, match="certificates issue NAME application"):
                    watcher.submit(commands.forget_users(["Anna"]), deadline_s=PATIENCE_S)
            answer = watcher.query(queries.stats(), Consistency.LINEARIZABLE, patience_ms=PATIENCE_S * 1000)

    stats = queries.decode_stats(answer.result)
    assert stats["users"] == 1
    assert not stats["frozen"]
    assert time.monotonic() - began < PATIENCE_S
