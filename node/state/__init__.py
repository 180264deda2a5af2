"""The replicated state: the state machine and the client sessions, and the format of the requests in the log.

Start with `state.py`.
"""
