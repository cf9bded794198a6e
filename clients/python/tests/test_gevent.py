"""The blocking client under gevent. `gunicorn --preload` creates it before gevent's patches."""

import ssl
import subprocess
import sys
import time
from pathlib import Path

import pytest

from .plain_server import serve

pytest.importorskip("gevent")

PATCH = "import gevent.monkey; gevent.monkey.patch_all()"

OPEN = """
import ssl, sys, starling
from starling.steps import Wait
db = starling.Client(sys.argv[1], timeout=120, verify=ssl.create_default_context(cafile=sys.argv[2]))
"""

# Only the later bursts find idle connections.
WORK = """
for _ in range(3):
    gevent.joinall([gevent.spawn(db.json("b").get, "a") for _ in range(8)], raise_error=True)

def pause():
    yield Wait(0.01)

other = gevent.spawn(int)
db._driver.run(pause())
assert other.dead, "a pause has blocked the other greenlets"
"""


@pytest.mark.parametrize("has_tls", [False, True], ids=["http", "https"])
@pytest.mark.parametrize("start", [OPEN + PATCH, PATCH + OPEN], ids=["preloaded", "patched first"])
def test_greenlets_make_their_calls_at_the_same_time(
    start: str, has_tls: bool, certificate: Path, tls: ssl.SSLContext
) -> None:
    with serve(tls=tls if has_tls else None) as server:
        server.is_open.clear()
        program = subprocess.Popen([sys.executable, "-c", start + WORK, server.url, certificate])
        try:
            end = time.monotonic() + 60
            while len(server.paths) < 8:
                assert program.poll() is None and time.monotonic() < end, "a call has blocked the others"
                time.sleep(0.01)
            server.is_open.set()
            assert program.wait(60) == 0
        finally:
            program.kill()
            program.wait()
