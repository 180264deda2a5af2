"""Tests of which alarms a drill prints."""

from node.io.monitoring.alarms import ALARMS
from sim.drill.shown_alarms import CATCH_UP_US, ShownAlarms

BY_NAME = {alarm.name: alarm for alarm in ALARMS}
AWAY, OLD = BY_NAME["NodeUnreachable"], BY_NAME["StateGrowsOld"]


def test_an_alarm_is_shown_only_if_no_older_one_is_active():
    shown = ShownAlarms()
    assert shown.choose("n1", [(AWAY, True)], 1, 0) is AWAY
    assert shown.choose("n2", [(AWAY, True)], 2, 0) is None


def test_a_node_that_catches_up_begins_no_new_incident():
    shown = ShownAlarms()
    assert shown.choose("n1", [(AWAY, False)], 0, 0) is None
    assert shown.choose("n1", [(OLD, True)], 1, CATCH_UP_US - 1) is None
    assert shown.choose("n1", [(AWAY, True)], 1, CATCH_UP_US - 1) is AWAY
    assert shown.choose("n2", [(OLD, True)], 1, CATCH_UP_US - 1) is OLD
    assert shown.choose("n1", [(OLD, True)], 1, CATCH_UP_US) is OLD


def test_the_cause_of_a_slow_cluster_is_shown_once_although_older_alarms_are_active():
    shown, cause = ShownAlarms(), BY_NAME["AllDisksSlow"]
    assert shown.choose("n1", [(cause, True)], 4, 0) is cause
    assert shown.choose("n2", [(cause, True)], 5, 1_000_000) is None
