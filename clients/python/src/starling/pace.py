"""Tells a slow node from the others. `clients/behaviours/README.md` has the rules."""

from enum import IntEnum

# An attempt is slow if it takes this many times as long as at the fastest other node.
_SLOW_FACTOR = 4
# No shorter attempt is slow.
_LEAST_SLOW_SECONDS = 0.075
_FIRST_PAUSE_SECONDS = 2.0
_PAUSE_FACTOR = 4
LONGEST_PAUSE_SECONDS = 30.0


class Work(IntEnum):
    """Requests whose times can be compared."""

    GET = 0
    WRITE = 1
    GET_MANY = 2
    WRITE_MANY = 3
    LIST = 4


def patience_beside(usual_seconds: float) -> float:
    """The time after which an attempt is slow, if another node usually takes `usual_seconds`."""
    return max(usual_seconds * _SLOW_FACTOR, _LEAST_SLOW_SECONDS)


class Pace:
    """The speed of one node at one kind of work. It has no lock, because a lost sample does no harm."""

    __slots__ = ("_counts_from", "_next_pause", "usual_seconds")

    def __init__(self) -> None:
        self.usual_seconds: float | None = None
        """A moving average of the attempts' times."""
        self._next_pause: float | None = None
        """The pause that the next slow attempt causes. `None` if the last attempt was not slow."""
        self._counts_from = 0.0
        """Earlier attempts don't count, so simultaneous ones count once."""

    def record(self, began: float, now: float, is_slow: bool) -> float | None:
        """Records an attempt. Returns the node's pause from the second slow attempt in a row on."""
        seconds, usual = now - began, self.usual_seconds
        self.usual_seconds = seconds if usual is None else (3 * usual + seconds) / 4
        if began < self._counts_from:
            return None
        if not is_slow:
            self._next_pause = None
            return None
        pause = self._next_pause
        longer = _FIRST_PAUSE_SECONDS if pause is None else pause * _PAUSE_FACTOR
        self._next_pause = min(longer, LONGEST_PAUSE_SECONDS)
        self._counts_from = now
        return pause
