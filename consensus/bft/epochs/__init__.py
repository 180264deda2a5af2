"""Changes of the committee (reconfiguration). The time of one committee is an *epoch*.

lineage     the committees so far; the rules of a change, and their proof
change      gives and collects the consents to the next committee
news        keeps followers up to date, and nodes that are in an earlier epoch
"""
