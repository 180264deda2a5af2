"""The version of Ridethrough. It is written only here: the build reads it, and a deployed node has no package metadata."""

from typing import Final

VERSION: Final = "0.8.0"
