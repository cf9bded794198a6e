"""What the core asks of its driver.

The core does no I/O and reads no clock but the one it is given. Its calls are generators: each yields the
next step, is sent what came of it, and returns the result in the end. So one core serves blocking and
asynchronous drivers, and tests that need no network.
"""

from __future__ import annotations

from collections.abc import Generator
from concurrent.futures import Future
from typing import Any, Callable, NamedTuple, TypeVar, Union

from .nodes import Address

T = TypeVar("T")


class Outgoing(NamedTuple):
    """An HTTP request to one node."""

    address: Address
    method: str
    target: str
    headers: list[tuple[str, str]]
    body: bytes
    until: float
    """When the whole answer must be there."""


class Try(NamedTuple):
    """Waits for a free connection, then sends what `prepare` makes. Gives an `Outcome`.

    `prepare` gives `None` if there is no time left.
    """

    prepare: Callable[[], Outgoing | None]
    until: float
    """How long to wait for a connection."""
    is_wait: bool = False
    """Set for `wait` and `changes`. They hold their connections for long, so they have their own."""
    is_edit: bool = False
    """Set for edits. No other call may get the connection before the edit's next step, or its end.

    Otherwise the next edit could come before this one has released its sender's name, and take a new name.
    """


class Wait(NamedTuple):
    """Lets time pass."""

    seconds: float


class Ask(NamedTuple):
    """Calls a function of the user's. Gives what it returns."""

    function: Callable[[Any], Any]
    argument: Any


class Until(NamedTuple):
    """Waits for something that another call brings about, or until that moment."""

    came: Future[None]
    until: float


Step = Union[Try, Wait, Ask, Until]
Steps = Generator[Step, Any, T]
