"""`python -m node.io.monitoring FOLDER`: write the files for Prometheus and Grafana."""

import sys
from pathlib import Path

from node.io.monitoring.files import write

write(Path(sys.argv[1]))
