"""Clocks that are set forward in place of waiting."""

import threading
import time

import pytest

# How long a connection may really be silent while the clock stands still.
_PATIENCE_SECONDS = 60.0


class Clock:
    """Jumps over waits. In between it runs as the real one does, or stands still."""

    def __init__(self, *, runs: bool) -> None:
        self._runs = runs
        self._skipped_seconds = 1000.0
        self._lock = threading.Lock()
        self._until = 0.0

    def now(self) -> float:
        return self._skipped_seconds + (time.monotonic() if self._runs else 0.0)

    def sleep(self, seconds: float) -> None:
        with self._lock:
            self._skipped_seconds += seconds

    async def sleep_async(self, seconds: float) -> None:
        self.sleep(seconds)

    def left(self, until: float, *_: object) -> float:
        """The timeout of a real connection while the clock stands still."""
        self._until = until
        return _PATIENCE_SECONDS

    def delay_response(self, seconds: float) -> bool:
        """Lets time pass for the latest request. Returns whether its client still waits then."""
        left = self._until - self.now()
        self.sleep(min(seconds, left))
        return seconds < left


def use_clock(monkeypatch: pytest.MonkeyPatch, *, runs: bool) -> Clock:
    """Hands a clock to all clients that are made from now on.

    A frozen clock makes a test independent of the machine's load. Only tests that wait for a silent server
    need a running clock.
    """
    clock = Clock(runs=runs)
    for driver, sleep in [("blocking", clock.sleep), ("asynchronous", clock.sleep_async)]:
        monkeypatch.setattr(f"starling.{driver}.monotonic", clock.now)
        monkeypatch.setattr(f"starling.{driver}.sleep", sleep)
    if runs:
        # On a busy machine, any node would be slow now and then.
        monkeypatch.setattr("starling.pace._LEAST_SLOW_SECONDS", _PATIENCE_SECONDS)
    else:
        monkeypatch.setattr("starling.streams._left", clock.left)
    return clock
