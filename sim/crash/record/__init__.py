"""The first step: run the program on a recorded disk.

Start with `job.py`. `ptrace.py` stops the program at its system calls, and `tracer.py` turns them into a trace. While the program
is stopped, `provoker.py` makes the kernel write at the worst moment, and `added_syncs.py` makes the syncs of an advice.

`requests.py` decodes the calls, with what `tracee.py` reads from the stopped thread. `stacks.py` finds their lines of source.
`audit.py` finds out what the trace has missed.
"""
