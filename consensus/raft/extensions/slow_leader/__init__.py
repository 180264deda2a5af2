"""Replaces a leader that works, but slowly.

A leader behind a late link, or with a slow disk or a throttled CPU, still sends heartbeats. So plain Raft keeps it, and every
write waits for it. Here the voters compare each other, and a follower offers to take over from a slow leader.

detector          the rule by which a voter is called slow; start here
commit_times      how long each voter would take to commit a write
bandwidth_probe   a follower's test whether its own links could carry the leader's load
replacements      pauses that keep the leadership from going round in circles
"""
