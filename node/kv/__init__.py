"""A small key-value store with append and compare-and-set, for tests with general linearizability checkers. Start with
`machine.py`. This package may import `consensus` and all of `node` except `node.io`.

Commands and queries are msgpack arrays; keys and values are byte strings.

    [PUT, key, value]              -> [OK] or [FULL, why]
    [APPEND, key, value]           -> [OK, new length] or [FULL, why]
    [CAS, key, expected, value]    -> [OK] or [MISMATCH, current value] or [LONG_MISMATCH, length of the current value]
                                      or [FULL, why]
    anything else                  -> [BAD, what is wrong]
    a command that triggers a bug  -> [FAILED, what happened]
    query [GET, key]               -> [value]

If the key does not exist, `expected` and the value in a reply are None.

The store hashes each large value when it is written. That takes an eighth of the CPU time, but it cannot be left for later,
because a repair needs a digest within one turn.

The code that encodes snapshots stays interpreted, because a compiled loop never releases the interpreter lock, and would stop the
node's main loop.
"""

from node.kv.machine import KvMachine
from node.kv.requests import append, cas, get, put, text_of, value_of

__all__ = ["KvMachine", "append", "cas", "get", "put", "text_of", "value_of"]
