"""Workloads for the two state machines that nodes can run, a ranking model and a key-value store, and measures of ranking
quality.

Start with `stream.py`, which defines the interactions that the model learns from, or with `kv.py`.
"""
