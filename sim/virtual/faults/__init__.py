"""How the simulator carries out the faults of `sim.faults.catalogue`.

Start with `kind.py`, and `links.py` as an example. Each module ends with its `KINDS`, which `catalogue.py` collects.
"""
