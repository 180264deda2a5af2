"""A node's configuration: its dataclasses (`config.py`), its file (`file.py`), and the plugins that it may name."""
