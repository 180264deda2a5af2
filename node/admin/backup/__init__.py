"""Fetches the state of a running cluster over the network, and verifies the history of a BFT cluster."""
