"""Drives the core in an event loop."""

import inspect
import math
from asyncio import AbstractEventLoop, get_running_loop, wait, wrap_future
from contextlib import closing
from time import monotonic
from typing import Any, NamedTuple

from anyio import CancelScope, Semaphore, WouldBlock, move_on_after, sleep

from .answers import NoConnection, Outcome
from .connections import AsyncConnection, async_opener
from .forks import PerProcess
from .pool import MOST_CONNECTIONS, Pool
from .steps import Ask, Outgoing, Step, Steps, Try, Until
from .wire import FAILURES, to_lost


class _Connections(NamedTuple):
    slots: Semaphore
    pool: Pool[AsyncConnection]
    waits: Pool[AsyncConnection]


class AsyncDriver:
    """As `Driver`, in the event loop that is running."""

    def __init__(self, pool_settings: dict[str, Any]) -> None:
        self.now = monotonic
        self._sleep = sleep
        self._settings = pool_settings
        self._of_loops: PerProcess[dict[AbstractEventLoop, _Connections]] = PerProcess(dict)

    def _in_this_loop(self) -> _Connections:
        loop = get_running_loop()
        of_loops = self._of_loops.get()
        connections = of_loops.get(loop)
        if connections is None:
            # Iterate over a copy, because other threads may add their own loops.
            for ended in [other for other in list(of_loops) if other.is_closed()]:
                of_loops.pop(ended, None)
            create = async_opener(self._settings, self.now)
            connections = _Connections(Semaphore(MOST_CONNECTIONS), Pool(create), Pool(create, most=math.inf))
            of_loops[loop] = connections
        return connections

    async def close(self) -> None:
        """Closes all connections. The next call opens new ones."""
        _, pool, waits = self._in_this_loop()
        for connection in pool.empty() + waits.empty():
            await connection.close()

    async def run[T](self, steps: Steps[T]) -> T:
        """Goes through the steps of a call to its result."""
        came: Any = None
        # Always close the generator, so that its cleanup runs.
        with closing(steps):
            while True:
                try:
                    step = steps.send(came)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                came = await self._do(step)

    async def _do(self, step: Step) -> Any:
        if isinstance(step, Try):
            return await self._try(step)
        if isinstance(step, Ask):
            returned = step.function(step.argument)
            return await returned if inspect.isawaitable(returned) else returned
        if isinstance(step, Until):
            return await wait([wrap_future(step.came)], timeout=max(step.until - self.now(), 0))
        await self._sleep(step.seconds)
        return None

    async def _try(self, step: Try) -> Outcome:
        slots, pool, waits = self._in_this_loop()
        if step.is_wait:
            return await self._exchange(waits, step.prepare())
        try:
            slots.acquire_nowait()
        except WouldBlock:
            with move_on_after(max(step.until - self.now(), 0)) as waiting:
                await slots.acquire()
            if waiting.cancelled_caught:
                return NoConnection()
        try:
            return await self._exchange(pool, step.prepare())
        finally:
            # Nothing is awaited from here to the call's next step, as `Try.is_edit` requires.
            slots.release()

    async def _exchange(self, pool: Pool[AsyncConnection], outgoing: Outgoing | None) -> Outcome:
        if outgoing is None:
            return NoConnection()
        connection, left_over = pool.take(outgoing.address)
        try:
            for one in left_over:
                await one.close()
            return await connection.exchange(outgoing)
        except FAILURES as error:
            return to_lost(error)
        finally:
            if not pool.give_back(outgoing.address, connection):
                with CancelScope(shield=True):
                    await connection.close()
