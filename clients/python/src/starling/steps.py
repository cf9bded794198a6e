"""The steps that the core yields to its driver.

The core does no I/O, and reads only the clock that it is given. Its calls are generators: each yields a step,
receives the outcome, and finally returns the result. So one core serves blocking and asynchronous drivers,
and tests without a network.
"""

from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any, NamedTuple

from .nodes import Address


class Outgoing(NamedTuple):
    """An HTTP request to one node."""

    address: Address
    method: str
    target: str
    headers: list[tuple[str, str]]
    body: bytes
    until: float
    """The deadline for the whole response."""
    request_id: str
    """The `Starling-Request-Id` among the headers."""


class Try(NamedTuple):
    """Waits for a free connection, then sends what `prepare` makes. Gives an `Outcome`.

    `prepare` gives `None` if no time or no node is left.
    """

    prepare: Callable[[], Outgoing | None]
    until: float
    """How long to wait for a connection."""
    is_wait: bool = False
    """Set for `wait` and `changes`. These long polls use a separate pool."""
    is_edit: bool = False
    """Set for edits. No other call may get the connection before the edit's next step, or its end.

    Otherwise the next edit could come before this one has released its sender's name, and take a new name.
    """


class Wait(NamedTuple):
    """Lets time pass."""

    seconds: float


class Ask(NamedTuple):
    """Calls a user's function. The outcome is its return value."""

    function: Callable[[Any], Any]
    argument: Any


class Until(NamedTuple):
    """Waits for an event from another call, or until a deadline."""

    came: Future[None]
    until: float


type Step = Try | Wait | Ask | Until
type Steps[T] = Generator[Step, Any, T]
