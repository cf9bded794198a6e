"""Edits: their JSON, the counters in their responses, and the names of their senders."""

import secrets
from collections.abc import Mapping
from typing import Any, NamedTuple

from .forks import PerProcess
from .options import OF_EDITS
from .values import Json

type Counters = dict[str, int]

_CHANGES = ("increment", "add", "remove", "set", "delete")
_CONDITIONS = ("expect", "at_least", "at_most")


class Edit(NamedTuple):
    """An edit that is ready to be sent."""

    json: bytes
    incremented: tuple[str, ...]
    has_expect: bool
    is_check: bool
    """The edit has a condition, and changes no field. So the client's default `ttl` does not apply."""

    def counters_in(self, response: Any) -> Counters | None:
        """Reads the counters of a response. Returns `None` if the response can't come from a node."""
        counters = response.get("counters") if isinstance(response, dict) else None
        if not isinstance(counters, dict) or not all(map(_is_integer, counters.values())):
            return None
        return counters if all(path in counters for path in self.incremented) else None


def encode_edit(given: Mapping[str, Any]) -> Edit:
    """Encodes the operations among a call's arguments. Raises `TypeError` or `ValueError` for wrong ones."""
    for name in _CONDITIONS:
        # An unset variable must not make an edit unconditional.
        if name in given and given[name] is None:
            raise TypeError(f"{name} is None; leave it out for an edit without this condition")
    operations = {
        name: dict(value) if isinstance(value, Mapping) else value
        for name, value in given.items()
        if name in OF_EDITS and value is not None
    }
    increments = operations.get("increment", {})
    if not isinstance(increments, dict):
        raise TypeError(f"increment maps paths to integers, such as {{'/visits': 1}}, not {increments!r}")
    for path, amount in increments.items():
        if not _is_integer(amount):
            raise TypeError(f"the increment of {path!r} must be an integer, not {amount!r}")
    has_expect = "expect" in operations
    is_check = any(map(operations.get, _CONDITIONS)) and not any(map(operations.get, _CHANGES))
    return Edit(Json().encode(operations), tuple(increments), has_expect, is_check)


def _is_integer(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


type SenderNames = list[str]
"""The free sender names of a client. A key keeps a receipt for each name, so few are best."""


class SenderName:
    """The `Starling-Sender` of one edit. The edits of many threads may share their `SenderNames`."""

    def __init__(self, names: PerProcess[SenderNames]) -> None:
        self._names = names
        self._taken: tuple[str, SenderNames] | None = None
        """The name and its stack. A forked child has another stack, so it never reuses this name."""

    def take(self) -> str:
        """Returns the edit's name. The first call takes the name that was released last, or a new one."""
        if self._taken is None:
            stack = self._names.get()
            try:
                self._taken = stack.pop(), stack
            except IndexError:
                self._taken = secrets.token_hex(16), stack
        return self._taken[0]

    def release(self) -> None:
        """Lets a later edit use the name. That edit replaces this one's receipt on the nodes."""
        if self._taken is not None:
            text, stack = self._taken
            stack.append(text)
