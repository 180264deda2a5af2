"""How an interaction gets into the model.

Start with `admission.py`, which finds or creates the rows of its user and item. `learner.py` then passes it to the compiled loop.
`runs.py` finds commands that can be admitted together, and `surge.py` watches for an attack by many fake users.
"""
