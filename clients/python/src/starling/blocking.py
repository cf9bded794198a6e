"""Drives the core with blocking calls."""

import math
import threading
import time
import weakref
from concurrent.futures import wait
from functools import partial
from time import monotonic
from typing import Any

from .answers import NoConnection, Outcome
from .connections import Connection, opener
from .forks import PerProcess
from .pool import MOST_CONNECTIONS, Pool
from .steps import Ask, Outgoing, Steps, Try, Until, Wait
from .streams import Clock
from .wire import FAILURES, to_lost


class _Connections:
    """The connections of a client in one process."""

    def __init__(self, pool_settings: dict[str, Any], now: Clock) -> None:
        create = opener(pool_settings, now)
        self.slots = threading.Semaphore(MOST_CONNECTIONS)
        self.pool = Pool(create)
        self.waits = Pool(create, most=math.inf)


def _close(connections: PerProcess[_Connections]) -> None:
    own = connections.get()
    for connection in own.pool.empty() + own.waits.empty():
        connection.close()


def sleep(seconds: float) -> None:
    """Looks `sleep` up at each call, because gevent may replace it after this module is imported."""
    time.sleep(seconds)


class Driver:
    """Executes the steps that the core yields. Thread-safe."""

    def __init__(self, pool_settings: dict[str, Any]) -> None:
        self.now = monotonic
        self._sleep = sleep
        self._connections = PerProcess(partial(_Connections, pool_settings, self.now))
        weakref.finalize(self, _close, self._connections)

    def close(self) -> None:
        """Closes all connections. The next call opens new ones."""
        _close(self._connections)

    def run[T](self, steps: Steps[T]) -> T:
        """Goes through the steps of a call to its result."""
        came: Any = None
        held: threading.Semaphore | None = None
        try:
            while True:
                try:
                    step = steps.send(came)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                if held is not None:  # See `Try.is_edit`.
                    held.release()
                    held = None
                if not isinstance(step, Try):
                    came = self._do(step)
                    continue
                own = self._connections.get()
                if step.is_wait:
                    came = self._exchange(own.waits, step.prepare())
                elif own.slots.acquire(timeout=max(step.until - self.now(), 0)):
                    held = own.slots
                    came = self._exchange(own.pool, step.prepare())
                    if not step.is_edit:
                        held.release()
                        held = None
                else:
                    came = NoConnection()
        finally:
            if held is not None:
                held.release()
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
