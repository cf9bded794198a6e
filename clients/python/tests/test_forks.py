"""A forked child shares nothing with its parent, even if the fork runs no hook of Python."""

import asyncio
import ctypes
import gc
import os
import selectors
import signal
import ssl
import time
import warnings
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

import starling
from starling.entry import Draft
from starling.history import _waits

from .plain_server import serve

PATIENCE_SECONDS = 60

type Fork = Callable[[], int]

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork on this system")


def fork_in_python() -> int:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # The server's threads don't matter here.
        return os.fork()


def fork_in_c() -> int:
    """Forks as uWSGI does, without the hooks of `os.register_at_fork`."""
    # Lets the server's threads come to rest. The child would wait forever for one that wants the GIL.
    time.sleep(0.2)
    process: int = ctypes.PyDLL(None).fork()
    return process


@pytest.fixture(params=[fork_in_python, fork_in_c])
def fork(request: pytest.FixtureRequest) -> Fork:
    chosen: Fork = request.param
    return chosen


def in_child(fork: Fork, work: Callable[[], object]) -> str:
    """Runs `work` in a child, and returns its result as text."""
    reading, writing = os.pipe()
    child = fork()
    if child == 0:
        try:
            signal.alarm(PATIENCE_SECONDS)
            os.write(writing, str(work()).encode())
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(child, 0)
    with open(reading) as result:
        return result.read()


@pytest.mark.parametrize("has_tls", [False, True], ids=["http", "https"])
def test_a_child_opens_and_closes_only_its_own_connections(
    fork: Fork, has_tls: bool, certificate: Path, tls: ssl.SSLContext
) -> None:
    trusted = ssl.create_default_context(cafile=certificate)
    with (
        serve(tls=tls if has_tls else None) as server,
        starling.Client(server.url, timeout=PATIENCE_SECONDS, verify=trusted) as db,
    ):

        def get_and_close() -> object:
            with db:
                return db.json("b").get("child").value

        assert db.json("b").get("parent").exists
        in_child(fork, db.close)
        assert in_child(fork, get_and_close) == "/v1/kv/b/child"
        assert server.all_connections == 2
        assert db.json("b").get("parent").value == "/v1/kv/b/parent"
        assert server.all_connections == 2


@pytest.mark.parametrize("has_tls", [False, True], ids=["http", "https"])
def test_a_child_that_keeps_the_event_loop_has_its_own_connections(
    fork: Fork, has_tls: bool, certificate: Path, tls: ssl.SSLContext
) -> None:
    trusted = ssl.create_default_context(cafile=certificate)
    # Unlike epoll and kqueue, poll has no state that both processes would share.
    loop = asyncio.SelectorEventLoop(selectors.PollSelector())
    with serve(tls=tls if has_tls else None) as server, closing(loop):
        db = starling.AsyncClient(server.url, timeout=PATIENCE_SECONDS, verify=trusted)

        def get(key: str) -> object:
            return loop.run_until_complete(db.json("b").get(key)).value

        def get_and_close() -> object:
            value = get("child")
            loop.run_until_complete(db.close())
            gc.collect()
            return value

        assert get("parent") == "/v1/kv/b/parent"
        assert in_child(fork, get_and_close) == "/v1/kv/b/child"
        assert server.all_connections == 2
        assert get("parent") == "/v1/kv/b/parent"
        loop.run_until_complete(db.close())
        assert server.all_connections == 2


def test_a_child_of_an_update_function_has_its_own_connection(fork: Fork) -> None:
    parent = os.getpid()

    def change(draft: Draft[object]) -> None:
        draft.value = "changed"
        if child := fork():
            os.waitpid(child, 0)

    with serve() as server, starling.Client(server.url, timeout=PATIENCE_SECONDS) as db:
        try:
            db.json("b").update("a", change)
        finally:
            if os.getpid() != parent:
                os._exit(0)
        assert len(server.paths) == 3
        assert server.all_connections == 2


def test_a_child_uses_no_sender_name_of_its_parent(fork: Fork) -> None:
    with serve() as server, starling.Client(server.url, timeout=PATIENCE_SECONDS) as db:
        increment = partial(db.json("b").increment, "a", "/n")
        increment()
        assert in_child(fork, increment) == "1"
        increment()
        before, of_child, after = server.senders
        assert before == after != of_child


def test_a_child_does_not_wait_for_a_call_of_its_parent(fork: Fork) -> None:
    with serve() as server, starling.Client(server.url, timeout=PATIENCE_SECONDS) as db:
        session = db.session().json("b")
        # A call that has begun is first in the session's queue for its key.
        with closing(session._calls.get("a", {})) as open_call:
            next(open_call)
            assert in_child(fork, lambda: session.get("a", timeout=10).value) == "/v1/kv/b/a"


def test_children_do_not_retry_in_step(fork: Fork) -> None:
    def first_wait() -> float:
        return next(_waits())

    assert in_child(fork, first_wait) != in_child(fork, first_wait)
