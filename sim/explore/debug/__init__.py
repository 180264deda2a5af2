"""A debugger for simulated runs: `ridethrough partition debug`. It stops a whole cluster between two events, shows the state of
every node, and goes on or back.

`command` reads commands from a terminal, an option or standard input. `language` parses them and `session` carries them out.
`paused_run` stops and continues a run, and `triggers` decides where. `node_states` describes the cluster at that moment, and
`entry_log` what has happened to each log entry."""
