"""Carries out the fault `aimed`, whose parameters `sim.faults.aimed.attacks` describes.

`adversary.py` goes through the steps. `switchboard.py` decides which message reaches whom, and when. `liar.py` is the second
instance of a twin, and `signatures.py` is what the adversary has seen of the members' signatures.
"""
