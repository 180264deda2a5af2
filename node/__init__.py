"""A replicated node: a protocol core together with a journal, snapshots, client sessions and a state machine.

Start with `replica.py`. In each pass of the main loop, a `Replica` handles all that has arrived, and returns what to write and
send.

This package may import `consensus`, but not `sim`. Only `node.io` uses trio, sockets, threads and clocks. The other modules do
not import it, so that the simulator can run them on virtual time.
"""

from consensus import moved as _moved

_moved.install()
