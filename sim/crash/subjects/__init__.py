"""What the crash test can test: a `System` (`system.py`), or shell commands (`shell.py`). `subject.py` has their contract."""
