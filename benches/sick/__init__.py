"""The parts of sick_nodes.py."""

import sys
from pathlib import Path

# These modules start nodes and make them sick with scripts/chaos.
sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))
