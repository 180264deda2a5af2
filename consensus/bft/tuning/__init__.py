"""Watches the members and the load, to keep the log quick and to raise alarms. No safety rule depends on these files.

health      compares the members' response times, so that a slow one can give up its turns
slowness    finds the members whose turns cost much time, for alarms
attendance  finds the members that take no part, for alarms
pacing      lets a leader collect batches for a moment, while writes overlap
pauses      decides whether such a pause is worth its time
switch      lets a running cluster switch to the schedule of leaders in `policy.rotation`
"""
