"""Keeps connections open between requests.

The HTTP library's pool compares all pairs of connections on each request, which takes milliseconds with 32
connections. This pool does no I/O: the caller closes surplus connections.
"""

import threading
from collections.abc import Callable
from typing import Protocol

from .nodes import MOST_CONNECTIONS as MOST_CONNECTIONS
from .nodes import Address


class Connection(Protocol):
    """The pool's view of a blocking or asynchronous connection."""

    def has_expired(self) -> bool:
        """Whether it was idle for too long, or closed by the node."""

    def is_available(self) -> bool:
        """Whether it can take a request."""


class Pool[C: Connection]:
    """The open connections of a client. Safe for threads."""

    def __init__(self, create: Callable[[Address], C], most: float = MOST_CONNECTIONS) -> None:
        """`most` counts busy and idle connections together. No more than 32 are ever idle."""
        self._create = create
        self._most = most
        self._idle: list[tuple[Address, C]] = []
        """The most recently used connection is last."""
        self._busy = 0
        self._lock = threading.Lock()

    def take(self, address: Address) -> tuple[C, list[C]]:
        """Returns a connection to a node, and the connections to close before opening it."""
        left_over: list[C] = []
        with self._lock:
            self._busy += 1
        # The check polls the socket, which switches greenlets. A lock from before gevent's patches would then
        # block the whole process.
        while (connection := self._take_idle(address)) is not None:
            if not connection.has_expired():
                return connection, left_over
            left_over.append(connection)
        with self._lock:
            while self._idle and len(self._idle) + self._busy > self._most:
                left_over.append(self._idle.pop(0)[1])
        return self._create(address), left_over

    def _take_idle(self, address: Address) -> C | None:
        with self._lock:
            for at in range(len(self._idle) - 1, -1, -1):
                if self._idle[at][0] == address:
                    return self._idle.pop(at)[1]
        return None

    def give_back(self, address: Address, connection: C) -> bool:
        """Keeps a connection for the next request. Returns `False` if it has to be closed."""
        with self._lock:
            self._busy -= 1
            if not connection.is_available() or len(self._idle) == MOST_CONNECTIONS:
                return False
            self._idle.append((address, connection))
            return True

    def empty(self) -> list[C]:
        """Removes and returns all idle connections."""
        with self._lock:
            idle, self._idle = self._idle, []
        return [connection for _, connection in idle]
