"""The error of crash tests. Unlike the rest of this package, it can be imported on every system."""


class CrashTestError(Exception):
    """The test cannot be made: its input or set-up is wrong, or this machine lacks something. The text says what to do."""
