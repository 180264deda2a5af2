"""Who leads a round, how long it may take, and when a checkpoint comes early. Safety depends on none of these choices.

rotation  the schedule of leaders, in which the power domains take turns
waits     lets all time-outs follow a cluster that is slow as a whole
trials    measures how long a long batch holds up a member's links
on_demand which blocks may switch a chain to work on demand, or have a requested checkpoint
"""
