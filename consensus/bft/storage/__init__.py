"""What a member stores, and how it catches up with the others.

ledger       everything that a member stores; commits blocks, hands out their entries, and recovers after a restart
tree         the verified blocks
payload      the batches
mempool      accepts batches from clients and members
records      the records in the journal
checkpoints  certified snapshots, and state transfer
sync         fetches the blocks, batches and states that this node lacks, and answers such requests
sources      which peer is asked for them
withheld     fetches a block that its leader has kept from this node
reads        catches up with a quorum before a linearizable read
rejoining    lets a member sign again after it has lost its disk
rollback     finds out that a member runs on an older copy of its disk
"""
