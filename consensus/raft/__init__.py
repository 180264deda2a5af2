"""Raft, as in the paper (Ongaro and Ousterhout 2014) and in Ongaro's thesis. What we have added to it is in `extensions`.

`core.RaftCore` is a server. It has no clock, network or disk: it is told of messages, time-outs and finished writes, and answers
with messages to send and records to write. This is where to find each box of the paper's Figure 2:

State
    currentTerm, votedFor, log     persistent.PersistentState: `term`, `voted_for`, `log`
    commitIndex, lastApplied       persistent.PersistentState: `commit_index`, `delivered_index`
    nextIndex, matchIndex          progress.Progress: `next_index`, `match_index`
AppendEntries
    step 1                         core.RaftCore._accept_leader
    steps 2 and 5                  follower.append_entries
    steps 3 and 4                  follower.store_entries
RequestVote
    steps 1 and 2                  election.Election.why_refuse_vote
All servers
    apply committed entries        persistent.PersistentState.deliver
    a later term makes a follower  core.RaftCore._on_later_term
Followers
    respond to requests            core.RaftCore.receive
    time out, and campaign         core.RaftCore._on_election_timeout
Candidates
    start an election              election.Election.become_candidate
    a majority makes a leader      core.RaftCore._count_votes
    a leader makes a follower      core.RaftCore._accept_leader
    time out, and start again      core.RaftCore._on_election_timeout
Leaders
    send heartbeats                leader.LeaderState: `begin` sends the first ones, `send_heartbeats` the others
    append a client's command      leader.LeaderState.append
    send entries from nextIndex    leader.LeaderState: `_broadcast` to all followers, `send` to one
    if successful                  leader.LeaderState.on_reply
    if inconsistent                leader.LeaderState.on_rejection
    advance commitIndex            leader.LeaderState._advance_commit, which also has the rule of Figure 8

The other parts of the paper and the thesis:

    changes of the members (section 6)    membership.py, member_change.py
    snapshots (section 7)                 follower.install_snapshot, leader.LeaderState._offer_snapshot
    read index (thesis 6.4)               reads.py
    check-quorum (thesis 6.2)             leader.LeaderState.hears_majority
    pre-vote (thesis 9.6)                 election.Election: `campaign`, `why_refuse_pre_vote`
    stable storage (thesis 3.8)           records.py, recovery.py

`extensions/step_down.py` lists every reason why a leader steps down.
"""

from consensus.raft.core import RaftCore
from consensus.raft.timing import SafetyViolation, Timing

__all__ = ["RaftCore", "SafetyViolation", "Timing"]
