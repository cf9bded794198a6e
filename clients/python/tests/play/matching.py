"""Compares actual values with a behaviour's expectations."""

from typing import Any


class Names:
    """The values bound to a behaviour's placeholders, such as `"$once"`."""

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}

    def mismatch(self, expected: Any, actual: Any, at: str = "") -> str | None:
        """Says where the two differ; `None` if they match."""
        if expected == "*":
            return f"{at}: nothing is there" if actual is None else None
        if isinstance(expected, str) and expected.startswith("$"):
            return self._mismatch_of_name(expected, actual, at)
        if isinstance(expected, dict) and isinstance(actual, dict):
            found = (self.mismatch(value, actual.get(key), f"{at}.{key}") for key, value in expected.items())
            return next(filter(None, found), None)
        if isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
            found = (
                self.mismatch(*pair, f"{at}[{index}]")
                for index, pair in enumerate(zip(expected, actual, strict=True))
            )
            return next(filter(None, found), None)
        is_same = expected == actual and isinstance(expected, bool) == isinstance(actual, bool)
        return None if is_same else f"{at}: {actual!r} is not {expected!r}"

    def _mismatch_of_name(self, name: str, actual: Any, at: str) -> str | None:
        if actual is None:
            return f"{at}: nothing is there"
        if name not in self._values:
            if actual in self._values.values():
                return f"{at}: {actual!r} has another name already"
            self._values[name] = actual
        return (
            None
            if self._values[name] == actual
            else f"{at}: {actual!r} is not {name} ({self._values[name]!r})"
        )
