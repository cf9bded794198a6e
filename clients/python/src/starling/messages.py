"""HTTP/1.1 messages as bytes."""

import re
from functools import lru_cache

import httpcore
import httptools

from .answers import Answer
from .nodes import Address
from .steps import Outgoing

_IS_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+").fullmatch
_HAS_BREAK = re.compile(r"[\x00\r\n]").search


@lru_cache(maxsize=256)
def _host_of(address: Address) -> tuple[str, str]:
    host = f"[{address.host}]" if ":" in address.host else address.host
    return ("Host", f"{host}:{address.port}")


def headers_of(outgoing: Outgoing) -> list[tuple[str, str]]:
    """All headers of a request. Raises `ValueError` for a method or header that would change the message."""
    if not _IS_TOKEN(outgoing.method):
        raise ValueError(f"{outgoing.method!r} is not an HTTP method")
    for name, text in outgoing.headers:
        if not _IS_TOKEN(name) or _HAS_BREAK(text):
            raise ValueError(f"the header {name!r} has an invalid name, or a line break in its value")
    headers = [_host_of(outgoing.address), ("User-Agent", "starling-python"), *outgoing.headers]
    if outgoing.body or outgoing.method in ("PUT", "POST"):
        headers.append(("Content-Length", str(len(outgoing.body))))
    return headers


def encode_request(outgoing: Outgoing) -> bytes:
    """The whole request, so that a small one fits one packet."""
    lines = "\r\n".join(map(": ".join, headers_of(outgoing)))
    head = f"{outgoing.method} {outgoing.address.path}{outgoing.target} HTTP/1.1\r\n{lines}\r\n\r\n"
    return head.encode() + outgoing.body


class ResponseReader:
    """Parses the responses of one connection. The parser calls the methods that begin with `on_`."""

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._is_for_head = False
        self._status = 0
        """0 until the headers have ended."""
        self._headers: list[tuple[bytes, bytes]] = []
        self._body: list[bytes] = []
        self._answer: Answer | None = None
        self.is_idle = True
        """Whether the last response has ended, and the connection can take another request."""

    def expect(self, method: str) -> None:
        """Call it before a request is sent."""
        self._is_for_head = method == "HEAD"
        self._status = 0
        self.is_idle = False

    def feed(self, data: bytes) -> Answer | None:
        """Takes bytes, or none at the end of the stream. Returns the response once it is whole."""
        if not data:
            return self._at_end()
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.is_idle = False
            if self._answer is None:
                raise httpcore.RemoteProtocolError(f"that is not HTTP: {error}") from error
        answer, self._answer = self._answer, None
        return answer

    def _at_end(self) -> Answer:
        names = {name.lower() for name, _ in self._headers}
        if not self._status or b"content-length" in names or b"transfer-encoding" in names:
            raise httpcore.RemoteProtocolError("the connection was closed")
        return Answer(self._status, self._headers, b"".join(self._body))

    def on_message_begin(self) -> None:
        self._status = 0
        self._headers = []
        self.is_idle = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self._status:
            self._headers.append((name, value))

    def on_headers_complete(self) -> None:
        self._status = self._parser.get_status_code()
        # The parser expects the body that the headers describe, so this connection is not used again.
        if self._is_for_head and self._status >= 200:
            self._answer = Answer(self._status, self._headers, b"")

    def on_body(self, part: bytes) -> None:
        self._body.append(part)

    def on_message_complete(self) -> None:
        if self._status < 200:
            self._status = 0
        elif self._answer is None:
            self._answer = Answer(self._status, self._headers, b"".join(self._body))
            self._body = []
            self.is_idle = self._parser.should_keep_alive()
