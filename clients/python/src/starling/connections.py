"""Connections to nodes. A direct one takes a fraction of the processor time of the HTTP library's."""

import ssl
from collections.abc import Callable
from time import monotonic
from typing import Any

import httpcore

from .answers import Answer
from .messages import ResponseReader, encode_request
from .nodes import Address
from .request_ids import check_request_id
from .steps import Outgoing
from .streams import AsyncBackend, Backend, Clock
from .wire import IDLE_SECONDS, origin_of, to_request

_READ_BYTES = 1 << 16


class _Direct:
    """The state of a connection without a proxy. Its first request opens it."""

    def __init__(self, address: Address, tls: ssl.SSLContext | None) -> None:
        self._address = address
        self._tls = tls if address.scheme == "https" else None
        self._reader = ResponseReader()
        self._used_at = monotonic()

    def _has_expired(self, stream: httpcore.NetworkStream | httpcore.AsyncNetworkStream | None) -> bool:
        # An idle connection is readable only if the node has closed it.
        is_old = monotonic() > self._used_at + IDLE_SECONDS
        return stream is None or is_old or bool(stream.get_extra_info("is_readable"))

    def is_available(self) -> bool:
        return self._reader.is_idle

    def _accept(self, answer: Answer, outgoing: Outgoing) -> Answer:
        try:
            check_request_id(answer, outgoing.request_id)
        except httpcore.RemoteProtocolError:
            # The request's own response may still come.
            self._reader.is_idle = False
            raise
        self._used_at = monotonic()
        return answer


class Direct(_Direct):
    """A blocking connection without a proxy."""

    def __init__(self, address: Address, tls: ssl.SSLContext | None, backend: Backend) -> None:
        super().__init__(address, tls)
        self._backend = backend
        self._stream: httpcore.NetworkStream | None = None

    def has_expired(self) -> bool:
        return self._has_expired(self._stream)

    def exchange(self, outgoing: Outgoing) -> Answer:
        request = encode_request(outgoing)
        self._reader.expect(outgoing.method)
        stream = self._stream or self._open(outgoing.until)
        try:  # noqa: SIM105 - `suppress` is slow.
            stream.write(request, outgoing.until)
        except httpcore.WriteError:
            pass  # A node that refuses a large body may have responded already.
        while (answer := self._reader.feed(stream.read(_READ_BYTES, outgoing.until))) is None:
            pass
        return self._accept(answer, outgoing)

    def _open(self, until: float) -> httpcore.NetworkStream:
        self._stream = self._backend.connect_tcp(self._address.host, self._address.port, until)
        if self._tls is not None:
            self._stream = self._stream.start_tls(self._tls, self._address.host, until)
        return self._stream

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()


class AsyncDirect(_Direct):
    """As `Direct`."""

    def __init__(self, address: Address, tls: ssl.SSLContext | None, backend: AsyncBackend) -> None:
        super().__init__(address, tls)
        self._backend = backend
        self._stream: httpcore.AsyncNetworkStream | None = None

    def has_expired(self) -> bool:
        return self._has_expired(self._stream)

    async def exchange(self, outgoing: Outgoing) -> Answer:
        request = encode_request(outgoing)
        self._reader.expect(outgoing.method)
        stream = self._stream or await self._open(outgoing.until)
        try:  # noqa: SIM105
            await stream.write(request, outgoing.until)
        except httpcore.WriteError:
            pass
        while (answer := self._reader.feed(await stream.read(_READ_BYTES, outgoing.until))) is None:
            pass
        return self._accept(answer, outgoing)

    async def _open(self, until: float) -> httpcore.AsyncNetworkStream:
        self._stream = await self._backend.connect_tcp(self._address.host, self._address.port, until)
        if self._tls is not None:
            self._stream = await self._stream.start_tls(self._tls, self._address.host, until)
        return self._stream

    async def close(self) -> None:
        if self._stream is not None:
            await self._stream.aclose()


def _begin_answer(response: httpcore.Response, outgoing: Outgoing) -> Answer:
    """Checks the id before the body is read, because the library drops a connection with an unread body."""
    answer = Answer(response.status, response.headers, b"")
    check_request_id(answer, outgoing.request_id)
    return answer


class Proxied:
    """A blocking connection through a proxy. The HTTP library knows all kinds of proxies."""

    def __init__(self, connection: httpcore.ConnectionInterface) -> None:
        self._connection = connection
        self.has_expired = connection.has_expired
        self.is_available = connection.is_available
        self.close = connection.close

    def exchange(self, outgoing: Outgoing) -> Answer:
        response = self._connection.handle_request(to_request(outgoing))
        try:
            answer = _begin_answer(response, outgoing)
            answer.body = b"".join(response.iter_stream())
            return answer
        finally:
            response.close()


class AsyncProxied:
    """As `Proxied`."""

    def __init__(self, connection: httpcore.AsyncConnectionInterface) -> None:
        self._connection = connection
        self.has_expired = connection.has_expired
        self.is_available = connection.is_available
        self.close = connection.aclose

    async def exchange(self, outgoing: Outgoing) -> Answer:
        response = await self._connection.handle_async_request(to_request(outgoing))
        try:
            answer = _begin_answer(response, outgoing)
            answer.body = b"".join([part async for part in response.aiter_stream()])
            return answer
        finally:
            await response.aclose()


type Connection = Direct | Proxied
type AsyncConnection = AsyncDirect | AsyncProxied


def opener(settings: dict[str, Any], now: Clock) -> Callable[[Address], Connection]:
    """Returns a function that creates connections. `settings` come from `pool_settings`."""
    backend = Backend(now)
    if "proxy" not in settings:
        return lambda address: Direct(address, settings.get("ssl_context"), backend)
    library = httpcore.ConnectionPool(network_backend=backend, **settings)
    return lambda address: Proxied(library.create_connection(origin_of(address)))


def async_opener(settings: dict[str, Any], now: Clock) -> Callable[[Address], AsyncConnection]:
    """As `opener`."""
    backend = AsyncBackend(now)
    if "proxy" not in settings:
        return lambda address: AsyncDirect(address, settings.get("ssl_context"), backend)
    library = httpcore.AsyncConnectionPool(network_backend=backend, **settings)
    return lambda address: AsyncProxied(library.create_connection(origin_of(address)))
