"""Moves data into and out of the ranking model of a running cluster: interactions, factors and exports."""
