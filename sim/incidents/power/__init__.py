"""The power supply of a site as plain data: which parts lose power when, and which failures stop a cluster.

Start with `grid.py`, which computes when each part has power. `placement.py` finds parts on which several power domains depend,
although each domain (the nodes with a common power supply) should fail alone. Drills, which are rehearsals of failures, turn the
results into power cuts.
"""
