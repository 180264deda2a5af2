"""A replicated node: a protocol core together with a journal, snapshots, client sessions and a state machine.

Start with `replica/`. The modules at this level are the contracts between the parts: `machine.py`, `disk.py`, `protocol.py` and
`effects.py`. Only `io/` and `admin/` use trio, sockets, threads and clocks, so that the simulator can run all the rest on virtual
time.
"""

lazy from node.disk import Disk
lazy from node.machine import Machine, QueryError
lazy from node.methods.declaration import StateMachine, command, query
lazy from node.protocol import Consistency

__all__ = ["Consistency", "Disk", "Machine", "QueryError", "StateMachine", "command", "query"]
