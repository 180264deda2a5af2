"""Finds out why a cut has failed.

`inquiry.py` repairs one difference after the other, until the check passes. Only such a difference is called a cause.
`diagnosis.py` puts it into words, and `archive.py` packs the evidence.
"""
