"""A node's configuration: its dataclasses (`config.py`), its file (`file.py`), and the plugins that it may name."""

lazy from node.io.config.config import Member
lazy from node.io.security.names import TlsFiles

__all__ = ["Member", "TlsFiles"]
