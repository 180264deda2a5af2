"""Certificates, mutual TLS, and the keys with which BFT members and their clients sign."""
