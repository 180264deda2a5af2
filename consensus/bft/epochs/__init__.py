"""Changes of the committee (reconfiguration). The time of one committee is an *epoch*.

lineage     the committees so far; the rules of a change, and their proof
transition  the core's interface to this package: ends one epoch and begins the next
change      gives and collects the consents to the next committee
dry_run     proves before a consent that a quorum could sign the same snapshot
news        keeps followers up to date, and nodes that are in an earlier epoch
last_blocks spares a node that is a little behind the transfer of the whole state
"""
