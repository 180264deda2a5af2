"""Lets code that is compiled with mypyc handle signals such as Ctrl-C."""


def interruptible() -> None:
    """Let Python run the handlers of pending signals. Python does this when it enters an interpreted function, but never inside
    compiled code. So this module must not be compiled."""
