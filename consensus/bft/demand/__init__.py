"""Blocks and checkpoints *on demand*: a chain rests while nobody needs a block, and gets a checkpoint when the replicas ask for
one. No safety rule depends on these files. `part` is the core's interface to them, and `policy.on_demand` has the rules for the
blocks that carry the consents and the requests.

switch       collects the consent of every member, with which a chain begins to work on demand
requests     collects the members' requests for a checkpoint
rest         decides when the chain may rest, and wakes it
disk_trials  keeps an eye on this node's disk while the chain rests
leftovers    deletes the batches that a node would otherwise keep for ever
"""
