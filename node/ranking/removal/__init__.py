"""How users and items leave the model, and how their rows are used again. Only the rules 3 of model 3 do this.

Start with `turnover.py`. Other rows may still refer to a removed item, so its row is free only when `sweep.py` has visited them.
When the model is full, `expiry.py` decides how many ids it drops, and `idleness.py` which ones.
"""
