"""Tests that need real connections: threads, event loops, waiting for a connection."""

import asyncio
import gc
import logging
import socket
import time
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

import starling

from .plain_server import PlainServer, serve
from .play.clients import KINDS, connect

# Machines that run tests may be busy.
PATIENCE_SECONDS = 120.0


def test_many_threads_share_32_connections() -> None:
    with serve(delay_seconds=0.01) as server, starling.Client(server.url, timeout=PATIENCE_SECONDS) as db:
        bucket = db.json("b")
        with ThreadPoolExecutor(100) as threads:
            values = list(threads.map(lambda key: bucket.get(str(key)).value, range(400)))
        assert values == [f"/v1/kv/b/{key}" for key in range(400)]
        assert 2 <= server.most_connections <= 32


def test_many_tasks_share_32_connections() -> None:
    async def get_all(url: str) -> list[str]:
        async with starling.AsyncClient(url, timeout=PATIENCE_SECONDS) as db:
            bucket = db.json("b", default="")
            return [
                entry.value for entry in await asyncio.gather(*(bucket.get(str(key)) for key in range(400)))
            ]

    with serve(delay_seconds=0.01) as server:
        assert asyncio.run(get_all(server.url)) == [f"/v1/kv/b/{key}" for key in range(400)]
        assert 2 <= server.most_connections <= 32


@pytest.mark.parametrize("kind", KINDS)
def test_waits_and_followers_leave_the_connections_to_other_calls(kind: str) -> None:
    with serve() as server, connect(kind, [server.url], timeout=PATIENCE_SECONDS) as client:
        bucket = client.client.json("b")
        entry = client.result(bucket.get("a"))
        server.is_open.clear()
        with ThreadPoolExecutor(81) as threads:
            try:
                for _ in range(40):
                    threads.submit(lambda: client.result(bucket.wait(entry, 60)))
                    threads.submit(client.first, bucket.changes(), 1)
                await_requests(server, 81)
                put = threads.submit(lambda: client.result(bucket.put("a", 1)))
                await_requests(server, 82)
            finally:
                server.is_open.set()
        assert put.result().exists


def await_requests(server: PlainServer, count: int) -> None:
    end = time.monotonic() + PATIENCE_SECONDS / 4
    while len(server.paths) < count:
        assert time.monotonic() < end, f"only {len(server.paths)} requests have arrived"
        time.sleep(0.01)


def test_an_answer_can_raise_its_status() -> None:
    with serve() as server, starling.Client(server.url, timeout=PATIENCE_SECONDS) as db:
        assert db.request("GET", "/healthz").raise_for_status().json() == "/healthz"


def test_each_event_loop_keeps_its_connections() -> None:
    with serve(delay_seconds=0.001) as server:
        db = starling.AsyncClient(server.url, timeout=PATIENCE_SECONDS)

        async def get_one_by_one() -> None:
            for key in range(20):
                assert (await db.json("b").get(str(key))).exists
            await db.close()

        with ThreadPoolExecutor(2) as threads:
            for loop in [threads.submit(asyncio.run, get_one_by_one()) for _ in range(2)]:
                loop.result()
        assert server.all_connections == 2


def test_a_call_that_gets_no_connection_in_time_writes_nothing() -> None:
    with serve() as server, starling.Client(server.url, timeout=PATIENCE_SECONDS) as db:
        server.is_open.clear()
        bucket = db.json("b")
        with ThreadPoolExecutor(32) as threads:
            busy = [threads.submit(bucket.get, str(key)) for key in range(32)]
            while len(server.paths) < 32:
                time.sleep(0.01)
            with pytest.raises(starling.Unavailable, match="connections of the client were busy"):
                bucket.put("a", 1, timeout=0.1)
            server.is_open.set()
            assert [future.result().exists for future in busy] == [True] * 32


def test_one_asynchronous_client_serves_one_event_loop_after_the_other() -> None:
    with serve() as server:
        db = starling.AsyncClient(server.url, timeout=PATIENCE_SECONDS)
        bucket = db.json("b")

        async def get() -> bool:
            found = (await bucket.get("a")).exists
            await db.close()
            return found

        assert [asyncio.run(get()) for _ in range(3)] == [True] * 3


def test_a_cancelled_call_gives_its_connection_back() -> None:
    async def cancel_many(server: PlainServer) -> None:
        async with starling.AsyncClient(server.url, timeout=PATIENCE_SECONDS) as db:
            bucket = db.json("b")
            for sent in (32, 64):
                server.is_open.clear()
                calls = [asyncio.ensure_future(bucket.get(str(key))) for key in range(40)]
                while len(server.paths) < sent:
                    await asyncio.sleep(0.01)
                for call in calls:
                    call.cancel()
                ended = await asyncio.gather(*calls, return_exceptions=True)
                assert all(isinstance(one, asyncio.CancelledError) for one in ended)
            server.is_open.set()
            assert (await bucket.get("a")).exists

    with serve() as server:
        asyncio.run(cancel_many(server))


def test_a_call_that_is_cancelled_in_a_tls_handshake_closes_its_connection() -> None:
    async def cancel(node: socket.socket) -> bytes:
        loop = asyncio.get_running_loop()
        async with starling.AsyncClient(f"https://127.0.0.1:{node.getsockname()[1]}", timeout=60) as db:
            call = asyncio.ensure_future(db.json("b").get("a"))
            connection, _ = await loop.sock_accept(node)
            with connection:
                assert await loop.sock_recv(connection, 1 << 16)
                call.cancel()
                assert isinstance(*await asyncio.gather(call, return_exceptions=True), asyncio.CancelledError)
                return await asyncio.wait_for(loop.sock_recv(connection, 1), timeout=10)

    with socket.create_server(("127.0.0.1", 0)) as node:
        node.setblocking(False)
        assert asyncio.run(cancel(node)) == b""


def test_closing_is_optional() -> None:
    with serve() as server, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        bucket = starling.Client(server.url, timeout=PATIENCE_SECONDS).json("b")
        assert bucket.get("a").exists
        del bucket
        gc.collect()
        deadline = time.monotonic() + PATIENCE_SECONDS
        while server.connections and time.monotonic() < deadline:
            time.sleep(0.01)
        assert not server.connections
    assert [str(warning.message) for warning in caught] == []


def test_a_closed_client_opens_new_connections() -> None:
    with serve() as server:
        db = starling.Client(server.url, timeout=PATIENCE_SECONDS)
        for _ in range(2):
            assert db.json("b").get("a").exists
            db.close()


def test_functions_of_updates_may_be_asynchronous() -> None:
    async def change(entry: starling.Entry[str]) -> None:
        await asyncio.sleep(0)
        entry.value = "new"

    async def update(url: str) -> str:
        async with starling.AsyncClient(url, timeout=PATIENCE_SECONDS) as db:
            return str((await db.json("b", default="").update("a", change)).value)

    with serve() as server:
        assert asyncio.run(update(server.url)) == "new"


def test_nothing_of_values_and_tokens_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "starling")
    with socket.socket() as closed, pytest.raises(starling.Unavailable):
        # Bound but not listening: nobody else can get the port, and connections are refused.
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        starling.Client(url, token="the-token", timeout=0.3).json("b").put("a", "the-value")
    assert {"WARNING", "DEBUG"} == {record.levelname for record in caplog.records}
    assert "the-token" not in caplog.text
    assert "the-value" not in caplog.text
