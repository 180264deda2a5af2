"""A debugger for simulated runs: `ridethrough partition debug`. It stops a whole cluster between two events, shows the state of
every node, and goes on or back.

`language` parses the commands and `session` carries them out. `paused_run` stops and continues a run, and `views` describes it.
"""
