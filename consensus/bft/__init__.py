"""Jolteon, a Byzantine-fault-tolerant (BFT) replicated log: it tolerates members that send false or contradicting messages
(Gelashvili et al., "Jolteon and Ditto", FC 2022). docs/explanation/bft.md has an overview.

Start with `core.py`, then read `rules.py`, which contains the safety rules S1 to S5 and their proof. The parts of the protocol:

propose        `BftCore._lead` decides when, `BftCore._make_proposal` builds the block, and `Voter.propose` signs it (S4)
vote           `BftCore._on_proposal`, then `Voter.vote_if_allowed`, which asks `rules.why_no_vote` (S1, S2)
lock           `BftCore._use_qc` keeps the highest certificate, with `PersistentState.see_qc` and `rules.see` (S3)
commit         `Ledger.certify`, which asks `rules.commits` (S5)
time-out       `Voter.give_up` signs a timeout, and `BftCore._count_timeout` counts those of all members
advance round  `BftCore._use_qc` and `BftCore._use_tc` call `BftCore._enter`

In the paper, a vote goes only to the next leader. Here most votes go to all members, and each member makes the certificate
itself (`BftCore._count_vote`). That costs more messages, but no member has to wait for the next proposal to commit. The
exception is a block that has entries while all earlier entries are committed. Its votes go to the next leader first (`voter`).

The files of the protocol:

core          runs the rounds
rules         the safety rules
voter         signs and sends this node's own proposals, votes and timeouts
votes         collects those of all members, and makes certificates of them
pacemaker     the current round and its timers
chain         builds and checks blocks, and says who leads a round

Its data is in `block`, `certificates`, `messages`, `signing`, `committee`, `roster` and `timing`, while `status` and
`disagreement` report on a member. What we have added to the paper is in the subpackages:

storage       what a member stores, and how it catches up
policy        who leads a round, and how long it may take
tuning        watches the members and the load: slow members, alarms, pauses that collect writes
epochs        changes of the committee
demand        lets an idle chain rest, and makes checkpoints on request

This package may import the shared modules of `consensus`, but no clock, I/O or system randomness.
"""
