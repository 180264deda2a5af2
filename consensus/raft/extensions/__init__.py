"""What we have added to Raft. Each module says at its top which problem it solves, and has its own state and messages.

An extension may use the modules of the paper, but none of these knows an extension. Only `core.py` joins the two. It passes
events to the extensions, and asks them for reasons to refuse, to wait or to step down.

Some extensions also change the paper's state themselves. `log_lending` stores entries that do not come from a leader.
`disk_rollback` resets the matchIndex of a peer that has lost entries, and has a leader append an entry without counting a peer.
`signs_of_life`, `slow_leader` and `adaptive_timeouts` move the election timer, and the last also lets a precandidate give up.

Who leads
    eligibility           a server that is shutting down, or is a witness or on battery, leaves the leadership to others
    leadership_transfer   a leader asks a better server to take over (thesis 3.10), after a `survey` of who could
    slow_leader           a leader that works, but slowly, is replaced
    step_down             a leader that cannot commit steps down
    resumption            a leader whose followers were only late takes up its term again
    log_lending           a server that alone reaches a majority gets the entries that it needs to be elected
Slow clusters
    probes                the servers measure their links
    adaptive_timeouts     time-outs grow while the whole cluster is slow
    signs_of_life         a slow disk or a long message does not look like a failure
    flow_control          a leader sends no more than a link can carry
Disks and power domains
    disk_space            a cluster with full disks still elects leaders and answers reads
    disk_speed            a server notices that its disk is slow or has stalled
    stamps                the servers remember how far each other's disks have got
    disk_rollback         a server on an older copy of its disk counts for no quorum until it has rejoined
    announcements         a server votes for no log that lacks an entry which a peer has committed
    log_conflicts         a server keeps committed entries that the others have lost
    commit_domains        a committed entry is on disks in several power domains
"""
