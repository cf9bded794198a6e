"""The parts of scale.py, grow.py and large.py."""

import sys
from pathlib import Path

# These modules start and call nodes with scripts/chaos.
sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))
