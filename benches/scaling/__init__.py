"""The parts of scale.py and grow.py."""

import sys
from pathlib import Path

# These modules use the HTTP calls of scripts/chaos.
sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))
