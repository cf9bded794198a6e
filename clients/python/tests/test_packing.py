"""Values that are stored with a `Content-Encoding`."""

import gzip
import zlib
from typing import Any

import httpx
import pytest

import starling
from starling.answers import Answer, Outcome
from starling.options import Options
from starling.packing import unpacked
from starling.raw import send_raw
from starling.steps import Outgoing
from starling.values import Bytes, Values

from .test_core import World

OLD, NEW = gzip.compress(b"old"), gzip.compress(b"new")


def test_a_value_is_unpacked_only_up_to_the_limit() -> None:
    mebibyte = gzip.compress(bytes(1 << 20))
    assert len(unpacked(mebibyte * 64, "gzip")) == 64 << 20
    with pytest.raises(ValueError, match="64 MiB"):
        unpacked(mebibyte * 65, "gzip")


def requested(encoding: bytes, body: bytes) -> httpx.Response:
    world = World(lambda world, outgoing: Answer(200, [(b"content-encoding", encoding)], body))
    return world.run(send_raw(world.calls.sender, Options(), "GET", "/v1/kv/b/k", {}))


def test_request_unpacks_only_up_to_the_limit() -> None:
    response = requested(b"gzip", OLD)
    assert (response.text, response.headers["content-encoding"]) == ("old", "gzip")
    packed = gzip.compress(bytes(65 << 20), compresslevel=1)
    with pytest.raises(starling.InvalidValue, match="64 MiB") as raised:
        requested(b"gzip", packed)
    assert raised.value.data == packed


def test_request_leaves_other_encodings_as_they_are() -> None:
    packed = zlib.compress(b"old")
    assert requested(b"deflate", packed).read() == packed


def encoding_after_update(encoding: bytes, new: bytes) -> str | None:
    def respond(world: World, outgoing: Outgoing) -> Outcome:
        headers = [(b"etag", b'"1"'), (b"content-encoding", encoding)]
        return Answer(200, headers, OLD) if outgoing.method == "GET" else Answer(204, [], b"")

    def change(draft: starling.Draft[Any]) -> None:
        assert draft.value == OLD
        draft.value = new

    world = World(respond)
    world.calls.values = Values(Bytes())
    world.run(world.calls.update("k", change, {}))
    return dict(world.sent[-1][1].headers).get("Content-Encoding")


def test_new_bytes_keep_the_encoding_only_if_they_have_it() -> None:
    assert encoding_after_update(b"gzip", NEW) == "gzip"
    assert encoding_after_update(b"gzip", b"new") is None
    assert encoding_after_update(b"identity", NEW) is None
    with pytest.raises(ValueError, match="can't tell"):
        encoding_after_update(b"br", b"new")
