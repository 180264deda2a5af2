"""What the command `dashboard` shows of a run folder."""

import errno

from cluster_cli import Cli
from failing_paths import failing

from sim.cli.cluster import dashboard


def test_a_drill_that_ran_under_sudo_is_played_back_although_its_cluster_belongs_to_root(tmp_path, monkeypatch):
    served = []
    monkeypatch.setattr(dashboard, "play_back", lambda run, progress: f"recording of {run.name}")
    monkeypatch.setattr(dashboard, "_until_interrupted", lambda serve, *arguments: served.append(arguments))
    (tmp_path / "run" / "cluster").mkdir(parents=True)

    with failing(tmp_path / "run" / "cluster", errno.EACCES):
        Cli(tmp_path).inside("dashboard", str(tmp_path / "run"))

    assert served == [("recording of run", None, None, ())]
