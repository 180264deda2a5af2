"""Certificates, mutual TLS, and the keys with which BFT members and their clients sign.

The TLS stream is our own, because trio's does not send the alert of a failed handshake. The refused side would never learn the
reason, such as "certificate of another cluster" or "expired".
"""
