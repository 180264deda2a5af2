"""Runs BFT cores (the protocol state machines of the nodes) in numbered steps instead of simulated time. This is fast, and a test
can be repeated from its number alone.

Start with `lockstep.py`. Two published test methods are built on it: `twins.py` and `byzzfuzz.py`. For a plugin
protocol, `simulated_twins.py` hands the scenarios of Twins to the simulator instead.
"""
