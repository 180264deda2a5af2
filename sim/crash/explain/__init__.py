"""The fourth step: find out why cuts have failed.

`inquiry.py` repairs one difference after the other, until the check passes. `diagnosis.py` says which step of the program
depended on what was lost, `advice.py` tests whether a sync before that step helps, and `archive.py` packs the evidence.
"""
