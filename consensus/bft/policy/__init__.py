"""Who leads a round, and how long it may take. Safety depends on neither choice.

rotation  the schedule of leaders, in which the power domains take turns
waits     lets all time-outs follow a cluster that is slow as a whole
trials    measures how long a long batch holds up a member's links
"""
