"""The fault `aimed`: partitions and power cuts that follow the steps of a protocol instead of the clock.

`attacks.py` says what a plan holds, and `drawing.py` how campaigns choose it. `sim.virtual.faults.aimed` carries it out.
"""
