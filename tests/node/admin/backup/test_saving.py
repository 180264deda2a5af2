"""Tests how long the backup of a local BFT cluster waits for its disks. `tests/sim/local` takes backups of real clusters."""

from types import SimpleNamespace

from bft_chain import committee_of

from node.admin.backup import download, saving
from node.admin.backup.bft_backup import signers_of


def test_a_backup_does_not_wait_for_writes_that_came_after_its_start(monkeypatch):
    keys = {name: name.encode() * 32 for name in "abcd"}
    signers = signers_of(committee_of(4), keys)
    cluster = SimpleNamespace(data_folders=dict, description=None, supervisor=SimpleNamespace(running=True))
    description = SimpleNamespace(signers=signers)
    # (final round, certified round) at each reading. The writes pause only before the last one.
    readings = iter([(3, 5), (4, 6), (5, 7), (8, 8)])

    def read_disks(*_):
        final, certified = next(readings)
        history = SimpleNamespace(final_round=final, final_index=final, signers=signers, successor=None)
        tip = SimpleNamespace(round=certified, index=certified, epoch=1)
        return history, None, tip, keys, []

    monkeypatch.setattr(saving, "read_bft_disks", read_disks)
    monkeypatch.setattr(download, "POLL_S", 0)

    history, _ = saving._final_history_from_disks(cluster, description, lambda *_: None)

    assert history.final_round == 5
