"""The process of a node. Start with `server.py`; `command.py` is its command line.

After a blackout, users wait for the start of a node, so it postpones everything that an election does not need:

- It loads the model's loops as machine code, without importing numba.
- It takes a snapshot after 5,000 commands, even if the journal is still short, so that it has little to replay. A large state
  waits for more commands, and a BFT cluster takes snapshots only by `snapshot_bytes`.
- It loads the HTTP server only when there is a leader, or after 0.4 s. It binds the port earlier, so clients that connect early
  wait instead of being refused.
- It keeps the garbage collector off while it loads, and then excludes the loaded objects from collection (`gc.freeze`). Visiting
  all of them would take as long as an election time-out.

During an orderly shutdown, a node ignores its peers' messages, because under load there would always be something more to write.
It closes its files only when both disk threads have ended. Otherwise a thread that hangs on a dead disk could wake up later, and
write to another file that has got the same file descriptor.
"""
