"""Tests how many days of validity a node reports for its certificates, and when it logs a warning."""

from __future__ import annotations

from structlog.testing import capture_logs

from node.io.security.expiry import ExpiryWatch

DAY = 86_400.0


def test_the_log_has_a_line_every_day_from_thirty_days_before_a_certificate_expires() -> None:
    now = 0.0
    watch = ExpiryWatch(lambda: now)
    lives = {"own": (0.0, 100 * DAY), "authority": (0.0, 1000 * DAY)}
    with capture_logs() as logs:
        for hour in range(103 * 24):
            now = hour * 3600.0
            left = watch.look(lives)
    assert left == {"own": -3, "authority": 897}
    assert [line["days_left"] for line in logs] == [*range(30, -4, -1)]
    assert {line["certificate"] for line in logs} == {"own"}
    assert [line["days_left"] for line in logs if line["log_level"] == "error"] == [*range(7, -4, -1)]
    assert "certificates renew" in logs[0]["advice"]
    assert "expired, if this machine's clock is right" in logs[-1]["advice"]


def test_if_a_certificate_is_not_valid_yet_the_log_advises_to_set_the_clock() -> None:
    with capture_logs() as logs:
        left = ExpiryWatch(lambda: 0.0).look({"own": (1000 * DAY, 2000 * DAY)})
    assert left == {"own": 2000}
    assert [line["log_level"] for line in logs] == ["error"]
    assert "set the clock" in logs[0]["advice"]
