"""Jolteon, a Byzantine-fault-tolerant (BFT) replicated log: it tolerates members that send false or contradicting messages
(Gelashvili et al., "Jolteon and Ditto", FC 2022).

Start with `core.py`, then read `rules.py`, which contains the safety rules and their proof. This package may import the shared
modules of `consensus`, but no clock, I/O or system randomness.

Verifying signatures takes almost a third of all CPU time.

Three measures reduce the remaining work, and none of them changes a safety rule:

- A vote that commits nothing goes only to the next leader, which shows it to everybody in its proposal. In case that leader is
  dead, the vote goes to all members after a fifteenth of `round_ms` (20 ms). Votes that may commit something always go to all
  members at once, so that all nodes apply an entry at about the same time, and give equal answers to queries.
- A batch of up to 4 KiB needs no disk write of its own. It is written together with the block and the vote.
- Commands are hashed with BLAKE3. Every node hashes each command three times, and SHA-256 is slow on CPUs that have no
  instructions for it. Each log entry says which function it uses, so older clusters go on working.

A client could save one message delay by sending each bundle to all members. But each member would pass it on as a batch, which
adds 12 messages to the 26 of an update on four nodes, and could put it into the log several times.
"""
