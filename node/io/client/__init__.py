"""The clients of a cluster, for trio programs and for blocking ones.

Start with `client.py`. `feed.py` adds a method for each command and query of the ranking model.
"""
