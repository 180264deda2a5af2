"""Records the system calls with which a program changes and syncs its files.

`trace.py` has the result, `tracer.py` turns system calls into it, and `ptrace.py` stops the program at them.
"""
