"""Small clusters in which `ridethrough partition exhaust` finds the bugs that the pages of this folder tell about."""

from ridethrough import Scope, ScopeDisk

TWO_CANDIDATES = Scope(
    "two-candidates",
    "two of three servers want to lead, and one server restarts",
    {"n1": ScopeDisk(1, (1,)), "n2": ScopeDisk(1), "n3": ScopeDisk(1)},
    timeouts={"n1": 1, "n3": 1},
    restarts=1,
)
LATE_REQUEST = Scope(
    "late-request",
    "three servers with logs of different length each have one time-out",
    {"n1": ScopeDisk(1, (1,)), "n2": ScopeDisk(1, (1, 1)), "n3": ScopeDisk(1)},
    timeouts={"n1": 1, "n2": 1, "n3": 1},
)
FIVE_SERVERS = Scope(
    "five-servers",
    "one of five servers has just been elected, and another one has a time-out",
    {f"n{number}": ScopeDisk() for number in range(1, 6)},
    leader="n1",
    timeouts={"n5": 1},
)
