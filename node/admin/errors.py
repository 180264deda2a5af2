"""The error of all operations on a cluster, and the exit codes of the commands that perform them."""

USAGE, NOT_RUNNING, FAILED = 2, 3, 1
"""Invalid input, cluster not running or unreachable, and a failed check or operation."""


class ClusterError(Exception):
    """An operation on a cluster failed. The message says what failed, why, and what to do. `code` is the command's exit
    code."""

    def __init__(self, message: str, code: int = USAGE) -> None:
        super().__init__(message)
        self.code = code
