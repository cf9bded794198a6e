"""TLS and proxies."""

import socket
import ssl
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import starling

from .plain_server import serve
from .play.clients import KINDS, connect
from .test_readme import BLOCKS


def test_a_proxy_gets_the_whole_address() -> None:
    with (
        serve() as proxy,
        starling.Client("http://store.invalid:7070", proxy=proxy.url, timeout=60) as db,
    ):
        assert db.json("b").get("a").exists
    assert proxy.paths[0].startswith("http://store.invalid:7070/v1/kv/b/a?")


def test_addresses_and_paths_may_have_umlauts() -> None:
    with (
        serve() as proxy,
        starling.Client("http://bücher.invalid:7070/größe/", proxy=proxy.url, timeout=60) as db,
    ):
        assert db.json("b").get("a").exists
        db.request("GET", "/v1/kv/b/ä ö%20?x=ü")
    node = "http://xn--bcher-kva.invalid:7070/gr%C3%B6%C3%9Fe"
    assert proxy.paths[0].startswith(f"{node}/v1/kv/b/a?")
    assert proxy.paths[1].startswith(f"{node}/v1/kv/b/%C3%A4%20%C3%B6%20?")
    assert proxy.paths[1].endswith("&x=%C3%BC")


def test_an_address_that_is_silent_does_not_hide_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    with serve() as server, socket.socket() as silent, ExitStack() as waiting:
        silent.bind(("127.0.0.2", server.server_port))
        silent.listen(0)
        # With a full backlog, the socket ignores new connections.
        for _ in range(4):
            client = waiting.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(silent.getsockname())
        found = [silent.getsockname(), ("127.0.0.1", server.server_port)]
        resolve = socket.getaddrinfo

        def getaddrinfo(host: str, port: int, *rest: Any, **more: Any) -> list[Any]:
            if host != "store.test":
                return list(resolve(host, port, *rest, **more))
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", address) for address in found]

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        with starling.Client(f"http://store.test:{server.server_port}", timeout=30) as db:
            db.json("b").put("a", 1)
            assert db.json("b").get("a").exists


def test_certificates_are_checked_as_in_httpx(certificate: Path, tls: ssl.SSLContext) -> None:
    with serve(tls=tls) as server:
        trusting = ssl.create_default_context(cafile=str(certificate))
        for verify in (trusting, False):
            with starling.Client(server.url, verify=verify, timeout=60) as db:
                assert db.json("b").get("a").exists


@pytest.mark.parametrize("kind", KINDS)
def test_an_untrusted_certificate_is_a_final_error(kind: str, tls: ssl.SSLContext) -> None:
    with serve(tls=tls) as server, connect(kind, [server.url], timeout=20) as client:
        for _ in range(2):  # The second call finds the node paused.
            with pytest.raises(starling.Refused, match=r"self.signed certificate.*verify=") as raised:
                client.result(client.client.json("b").put("a", 1))
            assert not raised.value.maybe_applied


def test_a_call_goes_on_from_an_untrusted_node_to_the_next(tls: ssl.SSLContext) -> None:
    with (
        serve(tls=tls) as untrusted,
        serve() as other,
        starling.Client([untrusted.url, other.url], timeout=60) as db,
    ):
        assert db.json("b").get("a").exists


def test_the_tls_example_of_the_readme_connects(certificate: Path, tls: ssl.SSLContext) -> None:
    (code,) = [code for language, code in BLOCKS if language == "py"]
    names: dict[str, Any] = {"starling": starling}
    with serve(tls=tls) as server:
        code = code.replace("https://db-1.internal:7070", server.url)
        exec(code.replace("starling-certs/authority.pem", str(certificate)), names)
        with names["db"] as db:
            assert db.json("b").get("a", timeout=60).exists
