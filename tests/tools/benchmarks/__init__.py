"""Benchmarks that only this project needs: its performance targets, the model on one core, and the linearizability checkers.

The measurements that users make are in `sim.bench`.
"""
