"""Benchmarks. Every result names the machine and the versions that it was measured with.

Start with `throughput.py`, which puts `loads` on `systems` and returns `results`. The commands are in `sim.cli.bench`.
"""
