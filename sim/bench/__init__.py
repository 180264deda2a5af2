"""Benchmarks. Every result names the machine and the versions that it was measured with.

Start with `command.py`.
"""
