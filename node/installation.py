"""Where an installation keeps its machine code."""

from pathlib import Path
from typing import Final

COMPILED_FOLDER: Final = Path(__file__).parent / "_compiled"
"""Only a wheel from `make wheel` has this folder. It holds the compiled modules, and the machine code of the ranking model."""
