"""What an operator does with a cluster: deploy it, back it up, change its members, and move tables into and out of its model."""
