"""Drives the core with blocking calls."""

from __future__ import annotations

import math
import threading
import time
import weakref
from concurrent.futures import wait
from contextlib import ExitStack, closing
from time import monotonic
from typing import Any, TypeVar

import httpcore

from .answers import Answer, NoConnection, Outcome
from .forks import renew_after_fork
from .pool import MOST_CONNECTIONS, Pool
from .steps import Ask, Outgoing, Step, Steps, Try, Until
from .streams import Backend
from .wire import FAILURES, origin_of, to_lost, to_request

T = TypeVar("T")


def _close(*pools: Pool[httpcore.ConnectionInterface]) -> None:
    for pool in pools:
        for connection in pool.empty():
            connection.close()


def _sleep(seconds: float) -> None:
    """Looks `sleep` up at each call, because gevent may replace it after this module is imported."""
    time.sleep(seconds)


class Driver:
    """Executes the steps that the core yields. Thread-safe."""

    def __init__(self, pool_settings: dict[str, Any]) -> None:
        self.now = monotonic
        self._sleep = _sleep
        self._settings = pool_settings
        self._open()
        renew_after_fork(self)

    def _open(self) -> None:
        self._slots = threading.Semaphore(MOST_CONNECTIONS)
        opening = httpcore.ConnectionPool(network_backend=Backend(self.now), **self._settings)
        self._pool = Pool(lambda address: opening.create_connection(origin_of(address)))
        self._waits = Pool(lambda address: opening.create_connection(origin_of(address)), most=math.inf)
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

    def run(self, steps: Steps[T]) -> T:
        """Goes through the steps of a call to its result."""
        came: Any = None
        # Always close the generator, so that its cleanup runs.
        with closing(steps), ExitStack() as held:
            while True:
                try:
                    step = steps.send(came)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                held.close()
                came = self._do(step, held)

    def _do(self, step: Step, held: ExitStack) -> Any:
        if isinstance(step, Try):
            return self._try(step, held)
        if isinstance(step, Ask):
            return step.function(step.argument)
        if isinstance(step, Until):
            return wait([step.came], max(step.until - self.now(), 0))
        self._sleep(step.seconds)
        return None

    def _try(self, step: Try, held: ExitStack) -> Outcome:
        """Sends one try. An edit leaves its slot in `held`: see `Try.is_edit`."""
        if step.is_wait:
            return self._exchange(self._waits, step.prepare())
        if not self._slots.acquire(timeout=max(step.until - self.now(), 0)):
            return NoConnection()
        try:
            return self._exchange(self._pool, step.prepare())
        finally:
            if step.is_edit:
                held.callback(self._slots.release)
            else:
                self._slots.release()

    def _exchange(self, pool: Pool[httpcore.ConnectionInterface], outgoing: Outgoing | None) -> Outcome:
        if outgoing is None:
            return NoConnection()
        connection, left_over = pool.take(outgoing.address)
        try:
            for one in left_over:
                one.close()
            response = connection.handle_request(to_request(outgoing))
            try:
                body = b"".join(response.iter_stream())
            finally:
                response.close()
        except FAILURES as error:
            return to_lost(error)
        finally:
            if not pool.give_back(outgoing.address, connection):
                connection.close()
        return Answer(response.status, response.headers, body)
