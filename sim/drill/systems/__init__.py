"""What a drill needs for another program (`sim.systems.System`), which it tests as a black box.

`plan.py` fits a scenario to the system, `world.py` runs its nodes, `observer.py` and `load.py` are its clients, and
`read_back.py` reads the keys at the end. `judge.py` checks what they saw, with `kept.py` (lost writes), `reads.py`
(stale reads) and `blinded.py` (errors of the adapter).
"""
