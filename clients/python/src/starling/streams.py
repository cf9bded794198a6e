"""Network streams with absolute deadlines.

The HTTP library times each read and write separately, so a response that trickles in never times out. The
library passes its timeout values on to the stream, and these streams treat them as points in time.
"""

import socket
import ssl
import threading
from asyncio import CancelledError
from collections.abc import Callable, Iterable
from concurrent import futures
from typing import Any

import httpcore
from anyio import CancelScope

type Clock = Callable[[], float]

# A large body is written in parts, so that a slow reader is noticed.
_PART_BYTES = 1 << 18


def _parts(data: bytes) -> Iterable[bytes]:
    if len(data) <= _PART_BYTES:
        return (data,)
    return (data[at : at + _PART_BYTES] for at in range(0, len(data), _PART_BYTES))


def _left(until: float | None, now: Clock, late: type[httpcore.TimeoutException]) -> float | None:
    """The seconds left before `until`. Raises `late` if none are left."""
    if until is None:
        return None
    seconds = until - now()
    if seconds <= 0:
        raise late("time is up")
    return seconds


def _look_up(host: str, port: int, seconds: float | None) -> list[Any]:
    """Resolves a host with a timeout, which the system's resolver does not offer."""
    found: futures.Future[list[Any]] = futures.Future()

    def ask() -> None:
        try:
            found.set_result(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except Exception as error:
            found.set_exception(error)

    try:
        threading.Thread(target=ask, daemon=True).start()
    except RuntimeError:  # There are no more threads, as at the end of a program.
        ask()
    try:
        return found.result(seconds)
    except TimeoutError as error:
        raise httpcore.ConnectTimeout(f"no name server has told the address of {host}") from error
    except OSError as error:
        raise httpcore.ConnectError(str(error)) from error


def _adapt_to_gevent(context: ssl.SSLContext) -> None:
    """Gives a context from before gevent's patches the patched class. Otherwise it can't wrap a socket."""
    if ssl.SSLContext.__module__.startswith("gevent.") and type(context) is ssl.SSLContext.__base__:
        context.__class__ = ssl.SSLContext


class Stream(httpcore.NetworkStream):
    """A connection whose timeouts are points in time."""

    def __init__(self, stream: httpcore.NetworkStream, now: Clock) -> None:
        self._stream = stream
        self._now = now

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self._stream.read(max_bytes, _left(timeout, self._now, httpcore.ReadTimeout))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        for part in _parts(buffer):
            self._stream.write(part, _left(timeout, self._now, httpcore.WriteTimeout))

    def close(self) -> None:
        self._stream.close()

    def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,
    ) -> httpcore.NetworkStream:
        seconds = _left(timeout, self._now, httpcore.ConnectTimeout)
        _adapt_to_gevent(ssl_context)
        return Stream(self._stream.start_tls(ssl_context, server_hostname, seconds), self._now)

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)


class Backend(httpcore.SyncBackend):
    """Opens connections with absolute deadlines."""

    def __init__(self, now: Clock) -> None:
        self._now = now

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.NetworkStream:
        found = _look_up(host, port, _left(timeout, self._now, httpcore.ConnectTimeout))
        # One address may be unreachable, so each gets a share of the time.
        for left, (*_, address) in zip(range(len(found), 0, -1), found, strict=True):
            seconds = _left(timeout, self._now, httpcore.ConnectTimeout)
            part = None if seconds is None else seconds / left
            try:
                stream = super().connect_tcp(str(address[0]), port, part, local_address, socket_options)
                return Stream(stream, self._now)
            except httpcore.ConnectError, httpcore.ConnectTimeout:
                if left == 1:
                    raise
        raise httpcore.ConnectError(f"{host} has no address")


class AsyncStream(httpcore.AsyncNetworkStream):
    """As `Stream`."""

    def __init__(self, stream: httpcore.AsyncNetworkStream, now: Clock) -> None:
        self._stream = stream
        self._now = now

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return await self._stream.read(max_bytes, _left(timeout, self._now, httpcore.ReadTimeout))

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        for part in _parts(buffer):
            await self._stream.write(part, _left(timeout, self._now, httpcore.WriteTimeout))

    async def aclose(self) -> None:
        await self._stream.aclose()

    async def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,
    ) -> httpcore.AsyncNetworkStream:
        seconds = _left(timeout, self._now, httpcore.ConnectTimeout)
        try:
            return AsyncStream(await self._stream.start_tls(ssl_context, server_hostname, seconds), self._now)
        except CancelledError:
            # The connection has no other owner yet, so close it here.
            with CancelScope(shield=True):
                await self.aclose()
            raise

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)


class AsyncBackend(httpcore.AnyIOBackend):
    """Opens connections with absolute deadlines."""

    def __init__(self, now: Clock) -> None:
        self._now = now

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.AsyncNetworkStream:
        seconds = _left(timeout, self._now, httpcore.ConnectTimeout)
        stream = await super().connect_tcp(host, port, seconds, local_address, socket_options)
        return AsyncStream(stream, self._now)
