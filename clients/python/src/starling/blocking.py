"""Drives the core with blocking calls."""

import math
import threading
import time
import weakref
from concurrent.futures import wait
from time import monotonic
from typing import Any

from .answers import NoConnection, Outcome
from .connections import Connection, opener
from .forks import renew_after_fork
from .pool import MOST_CONNECTIONS, Pool
from .steps import Ask, Outgoing, Steps, Try, Until, Wait
from .wire import FAILURES, to_lost


def _close(*pools: Pool[Connection]) -> None:
    for pool in pools:
        for connection in pool.empty():
            connection.close()


def sleep(seconds: float) -> None:
    """Looks `sleep` up at each call, because gevent may replace it after this module is imported."""
    time.sleep(seconds)


class Driver:
    """Executes the steps that the core yields. Thread-safe."""

    def __init__(self, pool_settings: dict[str, Any]) -> None:
        self.now = monotonic
        self._sleep = sleep
        self._settings = pool_settings
        self._open()
        renew_after_fork(self)

    def _open(self) -> None:
        self._slots = threading.Semaphore(MOST_CONNECTIONS)
        create = opener(self._settings, self.now)
        self._pool = Pool(create)
        self._waits = Pool(create, most=math.inf)
        self._closing = weakref.finalize(self, _close, self._pool, self._waits)

    def renew(self) -> None:
        """Resets the connections in a forked child. The parent's copies stay open."""
        self._pool.renew()
        self._waits.renew()
        self._closing()
        self._open()

    def close(self) -> None:
        """Closes all connections. The next call opens new ones."""
        _close(self._pool, self._waits)

    def run[T](self, steps: Steps[T]) -> T:
        """Goes through the steps of a call to its result."""
        came: Any = None
        slots = self._slots
        has_slot = False
        try:
            while True:
                try:
                    step = steps.send(came)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                if has_slot:  # See `Try.is_edit`.
                    has_slot = False
                    slots.release()
                if not isinstance(step, Try):
                    came = self._do(step)
                elif step.is_wait:
                    came = self._exchange(self._waits, step.prepare())
                else:
                    has_slot = slots.acquire(timeout=max(step.until - self.now(), 0))
                    came = self._exchange(self._pool, step.prepare() if has_slot else None)
                    if has_slot and not step.is_edit:
                        has_slot = False
                        slots.release()
        finally:
            if has_slot:
                slots.release()
            # Always close the generator, so that its cleanup runs.
            steps.close()

    def _do(self, step: Ask | Until | Wait) -> Any:
        if isinstance(step, Ask):
            return step.function(step.argument)
        if isinstance(step, Until):
            return wait([step.came], max(step.until - self.now(), 0))
        self._sleep(step.seconds)
        return None

    def _exchange(self, pool: Pool[Connection], outgoing: Outgoing | None) -> Outcome:
        if outgoing is None:
            return NoConnection()
        connection, left_over = pool.take(outgoing.address)
        try:
            for one in left_over:
                one.close()
            return connection.exchange(outgoing)
        except FAILURES as error:
            return to_lost(error)
        finally:
            if not pool.give_back(outgoing.address, connection):
                connection.close()
