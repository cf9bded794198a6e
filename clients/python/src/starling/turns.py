"""Serializes a client's updates of one key.

Of several concurrent read-modify-writes only one succeeds, and the retries of the others slow it down. After
a short stall, a hot key would never recover. Turns only save work, because conditions protect the writes. So
the wait for a turn is short.

A session has its own queues, which never skip a slow request.
"""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future

# After this time, a slow update stops blocking the next one.
LONGEST_SECONDS = 0.25

type Name = tuple[str, bytes]


class Turn:
    """The place of one update in the line for its key."""

    __slots__ = ("came", "name", "since")

    def __init__(self, name: Name) -> None:
        self.name = name
        self.came: Future[None] = Future()
        self.since: float | None = None
        """When its turn came."""


class Turns:
    """The lines of all keys that are being updated. Safe for threads."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._lock = threading.Lock()
        self._lines: dict[Name, deque[Turn]] = {}

    def enter(self, name: Name) -> Turn:
        """Takes the last place in a key's line."""
        turn = Turn(name)
        with self._lock:
            self._lines.setdefault(name, deque()).append(turn)
            self._call_first(name)
        return turn

    def leave(self, turn: Turn) -> None:
        """Leaves the queue, whether or not the turn has come."""
        with self._lock:
            line = self._lines.get(turn.name)
            # A slow update may have been skipped already.
            if line is not None and turn in line:
                line.remove(turn)
                self._call_first(turn.name)

    def pass_over(self, name: Name) -> None:
        """Skips the first update in the queue if it takes too long."""
        with self._lock:
            line = self._lines.get(name)
            since = line[0].since if line else None
            if line and since is not None and self._now() - since >= LONGEST_SECONDS:
                line.popleft()
                self._call_first(name)

    def _call_first(self, name: Name) -> None:
        line = self._lines[name]
        if not line:
            del self._lines[name]
        elif not line[0].came.done():
            line[0].since = self._now()
            line[0].came.set_result(None)
