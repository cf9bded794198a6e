"""Plays the behaviours that all client libraries share (`clients/behaviours`)."""

import json
from pathlib import Path
from typing import Any

_FOLDER = Path(__file__).parents[3] / "behaviours"


def read_behaviours(kind: str) -> dict[str, dict[str, Any]]:
    """All behaviours of one folder, by their names."""
    files = sorted((_FOLDER / kind).glob("*.json"))
    assert files, f"there are no behaviours in {_FOLDER / kind}"
    return {
        f"{file.stem}: {behaviour['name']}": behaviour
        for file in files
        for behaviour in json.loads(file.read_text())
    }
