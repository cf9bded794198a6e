"""One interface for both clients, so that each behaviour is played with both."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import starling


class Blocking:
    """A blocking client: calls give their results themselves."""

    def __init__(self, nodes: list[str], **options: Any) -> None:
        self.client: Any = starling.Client(nodes, **options)

    def result(self, called: Any) -> Any:
        return called

    def listed(self, entries: Any) -> list[Any]:
        return list(entries)

    def first(self, pages: Any, count: int) -> list[Any]:
        return [next(pages) for _ in range(count)]

    def close(self) -> None:
        self.client.close()


class Asynchronous:
    """An asynchronous client, whose event loop runs in a thread of its own."""

    def __init__(self, nodes: list[str], **options: Any) -> None:
        self.client: Any = starling.AsyncClient(nodes, **options)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def result(self, called: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(called, self._loop).result()

    def listed(self, entries: Any) -> list[Any]:
        async def collect() -> list[Any]:
            return [entry async for entry in entries]

        found: list[Any] = self.result(collect())
        return found

    def first(self, pages: Any, count: int) -> list[Any]:
        async def take() -> list[Any]:
            try:
                return [await pages.__anext__() for _ in range(count)]
            finally:
                await pages.aclose()

        taken: list[Any] = self.result(take())
        return taken

    def close(self) -> None:
        self.result(self.client.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


KINDS: dict[str, Any] = {"blocking": Blocking, "asynchronous": Asynchronous}


@contextmanager
def connect(kind: str, nodes: list[str], *, session: bool = False, **options: Any) -> Iterator[Any]:
    """A client of that kind, or a session of one."""
    client = KINDS[kind](nodes, **options)
    owner = client.client
    if session:
        client.client = owner.session()
    try:
        yield client
    finally:
        client.client = owner
        client.close()
