"""What a cut has done to the program's files.

`view.py` rebuilds the folder as the program saw it at the cut, `differences.py` compares the disk with that, and `repair.py`
takes differences back.
"""
