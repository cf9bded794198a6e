"""Requests and responses as bytes, in the forms that nodes and proxies use."""

import httpcore
import pytest

import starling
from starling.answers import Answer
from starling.messages import ResponseReader

from .plain_server import serve

OK = b"HTTP/1.1 200 OK\r\n"
WITH_LENGTH = OK + b"Content-Length: 3\r\n\r\ntea"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nte\r\n1\r\na\r\n0\r\nLate: 1\r\n\r\n"


def read(reader: ResponseReader, data: bytes, method: str = "GET") -> Answer:
    """Feeds single bytes, and then the end of the stream."""
    reader.expect(method)
    for at in range(len(data) + 1):
        if (answer := reader.feed(data[at : at + 1])) is not None:
            return answer
    raise AssertionError("the end of the stream gave neither a response nor an error")


@pytest.mark.parametrize("data", [WITH_LENGTH, CHUNKED, b"HTTP/1.1 103 Hints\r\nLate: 1\r\n\r\n" + CHUNKED])
def test_a_connection_takes_one_response_after_the_other(data: bytes) -> None:
    reader = ResponseReader()
    for _ in range(2):
        answer = read(reader, data)
        assert (answer.status, answer.body, answer.header(b"late")) == (200, b"tea", None)
        assert reader.is_idle


@pytest.mark.parametrize(
    ("method", "data", "body"),
    [
        ("GET", OK + b"\r\ntea", b"tea"),
        ("GET", OK + b"Connection: close\r\nContent-Length: 3\r\n\r\ntea", b"tea"),
        ("HEAD", OK + b"Content-Length: 3\r\n\r\n", b""),
    ],
)
def test_some_responses_end_their_connection(method: str, data: bytes, body: bytes) -> None:
    reader = ResponseReader()
    assert read(reader, data, method).body == body
    assert not reader.is_idle


@pytest.mark.parametrize("surplus", [b"x", b"HTTP/1.1 2", WITH_LENGTH])
def test_bytes_after_a_response_never_become_the_next_one(surplus: bytes) -> None:
    reader = ResponseReader()
    reader.expect("GET")
    answer = reader.feed(WITH_LENGTH + surplus)
    assert answer is not None and answer.body == b"tea"
    assert not reader.is_idle


@pytest.mark.parametrize("data", [b"", OK, WITH_LENGTH[:-1], CHUNKED[:-16], b"SSH-2.0\r\n"])
def test_a_partial_or_foreign_response_is_a_failure(data: bytes) -> None:
    with pytest.raises(httpcore.RemoteProtocolError):
        read(ResponseReader(), data)


def test_headers_may_be_empty_or_have_any_text() -> None:
    answer = read(ResponseReader(), OK + "A:\r\nB: größe\r\nContent-Length: 0\r\n\r\n".encode())
    assert list(answer.headers)[:2] == [(b"A", b""), (b"B", "größe".encode())]


@pytest.mark.parametrize("headers", [{"a": "1\r\nb: 2"}, {"a": "1\nb: 2"}, {"a: 1\r\nb": "2"}])
def test_a_header_can_not_add_a_line(headers: dict[str, str]) -> None:
    with serve() as server, starling.Client(server.url, timeout=60) as db:
        with pytest.raises(ValueError, match="header"):
            db.request("GET", "/", headers=headers)
        assert db.json("b").get("a").exists
        assert len(server.paths) == 1
