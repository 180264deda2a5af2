"""Byzantine nodes: strategies that change the messages of an otherwise honest node, and the keys with which simulated nodes sign.

Start with `strategy.py`, the base class of all strategies.
"""
