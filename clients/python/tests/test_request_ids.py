"""A response that names another request is never a result."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import starling

from .plain_server import PlainServer, serve
from .play.clients import KINDS, connect
from .play.clocks import use_clock

pytestmark = [
    pytest.mark.parametrize("kind", KINDS),
    pytest.mark.parametrize("has_proxy", [False, True], ids=["direct", "proxied"]),
]


@pytest.fixture(autouse=True)
def frozen_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    use_clock(monkeypatch, runs=False)


@contextmanager
def connected(kind: str, has_proxy: bool) -> Iterator[tuple[PlainServer, Any]]:
    with serve() as server, connect(kind, [server.url], proxy=server.url if has_proxy else None) as client:
        yield server, client


def test_a_read_is_repeated_on_a_new_connection(kind: str, has_proxy: bool) -> None:
    with connected(kind, has_proxy) as (server, client):
        bucket = client.client.json("b")
        client.result(bucket.put("other", 1))
        wrong = [server.request_ids[0]]
        server.returned_id = lambda sent: wrong.pop() if wrong else sent
        assert client.result(bucket.get("a")).exists
        assert sum("/b/a?" in path for path in server.paths) == 2
        assert server.all_connections == 2


def test_a_read_fails_and_a_write_is_in_doubt_if_no_response_is_their_own(kind: str, has_proxy: bool) -> None:
    with connected(kind, has_proxy) as (server, client):
        bucket = client.client.json("b")
        client.result(bucket.get("other"))
        server.returned_id = lambda _: server.request_ids[0]
        with pytest.raises(starling.MaybeWritten, match="belongs to another request"):
            client.result(bucket.put("a", 1))
        with pytest.raises(starling.Unavailable, match="belongs to another request"):
            client.result(bucket.get("a"))
        # Probes have ids too. Otherwise their responses could pass for those of calls.
        assert any(path.endswith("/readyz") for path in server.paths)
        assert None not in server.request_ids
        assert server.all_connections == len(server.paths) - 1


@pytest.mark.parametrize("returned", [None, "0f" * 16, "3f2b8c1e-7d4a-4e0b-9a61-5c2d8e9f0a1b"])
def test_a_proxy_may_remove_or_replace_the_id(kind: str, has_proxy: bool, returned: str | None) -> None:
    with connected(kind, has_proxy) as (server, client):
        server.returned_id = lambda _: returned
        bucket = client.client.json("b")
        client.result(bucket.put("a", 1))
        assert client.result(bucket.get("a")).exists
        assert len(server.paths) == 2
        assert server.all_connections == 1


def test_a_caller_may_name_the_id(kind: str, has_proxy: bool) -> None:
    with connected(kind, has_proxy) as (server, client):
        client.result(client.client.json("b").put("a", 1))
        (earlier,) = server.request_ids
        client.result(client.client.request("GET", "/healthz", headers={"starling-request-id": earlier}))
        assert server.request_ids == [earlier, earlier]
