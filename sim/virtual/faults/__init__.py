"""All kinds of faults of a simulated cluster.

Start with `catalogue.py`, which collects them by name, and `links.py` as an example. Most faults are generator functions, called
*courses* (`running.Course`): they inject the fault, yield how many microseconds to wait, and undo everything at the
end.
"""
