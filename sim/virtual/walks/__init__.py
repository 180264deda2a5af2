"""Walks: runs of bare protocol cores, without replicas, clients or files, in which one thing happens at a time.

A step delivers a message, lets a timer expire, finishes a write or restarts a node. The contract of a core allows every order
of such steps, so whatever a walk finds can happen on real nodes. `sim.explore.walks` chooses the steps, except for
those of the calm `ending`.
"""
