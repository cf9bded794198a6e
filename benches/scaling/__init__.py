"""The parts of scale.py, grow.py and large.py."""

import sys
from pathlib import Path

# These modules use the HTTP calls of scripts/chaos.
sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))
