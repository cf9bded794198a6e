"""Logs the hints that nodes add to responses, such as why a query can't match."""

from typing import Any

from .nodes import log

# A hint names its bucket and index, so there can be any number of different ones.
_MOST_HINTS = 100


class Hints:
    """The hints that a client has logged."""

    def __init__(self) -> None:
        self._logged: dict[str, object] = {}

    def log_once(self, response: Any) -> None:
        """Logs the hint in the JSON of a response, if it has a new one."""
        hint = response.get("hint")
        if isinstance(hint, str) and len(self._logged) < _MOST_HINTS:
            # `setdefault` is atomic, so only one thread finds its own mark.
            mark = object()
            if self._logged.setdefault(hint, mark) is mark:
                log.warning("%s", hint)
