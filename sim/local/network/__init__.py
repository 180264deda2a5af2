"""The links of a local cluster and their faults, through a relay (`relay.py`) or network namespaces."""
