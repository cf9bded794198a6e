"""HTTP servers that respond according to a behaviour's script."""

import base64
import json
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from .clocks import Clock
from .matching import Names

# How long a silent server waits for its client to give up.
_SILENCE_SECONDS = 10.0


class Script:
    """The expected requests and their responses, shared by all servers."""

    def __init__(self, names: Names, clock: Clock) -> None:
        self._names = names
        self._clock = clock
        self._lock = threading.Condition()
        self._exchanges: list[dict[str, Any]] = []
        self._is_ordered = True
        self._mistakes: list[str] = []

    def begin(self, exchanges: list[dict[str, Any]], *, is_ordered: bool) -> None:
        self._exchanges = list(exchanges)
        self._is_ordered = is_ordered

    def end(self) -> None:
        """Fails if the requests differed from the script."""
        missing = [exchange.get("request") for exchange in self._exchanges]
        assert not self._mistakes, self._mistakes
        assert not missing, f"these requests did not come: {missing}"

    def pause(self, seconds: float) -> None:
        """Among simultaneous calls, a pause lasts until the requests with late responses have come."""
        with self._lock:
            self._lock.wait_for(
                lambda: self._is_ordered or not any("after" in each["answer"] for each in self._exchanges),
                _SILENCE_SECONDS,
            )
        self._clock.sleep(seconds)

    def delay(self, seconds: float) -> bool:
        """Returns whether the client still waits. Among simultaneous calls, all other requests come first."""
        if self._is_ordered:
            return self._clock.delay_response(seconds)
        with self._lock:
            return self._lock.wait_for(lambda: not self._exchanges, _SILENCE_SECONDS)

    def answer(self, node: int, request: dict[str, Any]) -> dict[str, Any]:
        with self._lock:
            mistake = f"unexpected at node {node}: {request}"
            for exchange in self._exchanges[: 1 if self._is_ordered else None]:
                differs = self._names.mismatch(exchange.get("node", node), node, "node")
                differs = differs or self._names.mismatch(exchange.get("request", {}), request, "request")
                if differs is None:
                    self._exchanges.remove(exchange)
                    self._lock.notify_all()
                    return dict(exchange["answer"])
                mistake += f"; {differs}"
            self._mistakes.append(mistake)
            return {"status": 418, "text": mistake}


def _body_of(answer: dict[str, Any], headers: dict[str, str]) -> bytes:
    """The body of an answer. Adds the headers that go with it."""
    if "problem" in answer:
        headers.setdefault("content-type", "application/problem+json")
        headers.setdefault("starling-error", answer["problem"].get("code", ""))
        about = {"status": answer["status"], "title": "a problem", "detail": "as the script has it"}
        return json.dumps({**about, **answer["problem"]}).encode()
    if "json" in answer:
        headers.setdefault("content-type", "application/json")
        return json.dumps(answer["json"]).encode()
    if "text" in answer:
        headers.setdefault("content-type", "text/plain; charset=utf-8")
        return str(answer["text"]).encode()
    headers.setdefault("content-type", "application/octet-stream")
    return base64.b64decode(answer.get("base64", ""))


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = False

    def __init__(self, node: int, script: Script) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.node = node
        self.script = script

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Clients that give up are part of the play."""


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: Any) -> None:
        """Prints nothing."""

    def _handle(self) -> None:
        request = self._read()
        answer = self.server.script.answer(self.server.node, request)
        fails = answer.get("fails")
        if "after" in answer and not self.server.script.delay(answer["after"]):
            fails = "cut"
        if fails == "silent":
            self.connection.settimeout(_SILENCE_SECONDS)
            self.connection.recv(1)
        if fails in ("silent", "cut"):
            self.close_connection = True
            return
        self._write(answer, fails)

    def _read(self) -> dict[str, Any]:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        url = urlsplit(self.path)
        request = {
            "method": self.command,
            "path": url.path,
            "query": dict(parse_qsl(url.query, keep_blank_values=True, errors="surrogateescape")),
            "headers": {name.lower(): value for name, value in self.headers.items()},
            "base64": base64.b64encode(body).decode(),
        }
        if "json" in self.headers.get("content-type", ""):
            request["json"] = json.loads(body)
        elif self.headers.get("content-type", "").startswith("text/"):
            request["text"] = body.decode()
        return request

    def _write(self, answer: dict[str, Any], fails: str | None) -> None:
        headers = dict(answer.get("headers", {}))
        body = _body_of(answer, headers)
        if answer["status"] != 204:
            headers["content-length"] = str(len(body))
        head = [
            f"HTTP/1.1 {answer['status']} As Written",
            *(f"{name}: {value}" for name, value in headers.items()),
        ]
        data = "\r\n".join([*head, "", ""]).encode("latin-1") + (b"" if answer["status"] == 204 else body)
        if fails == "half":
            self.close_connection = True
            data = data[: len(data) - len(body) // 2 - 1]
        if fails == "slow":
            for at in range(len(data)):
                self.connection.sendall(data[at : at + 1])
                time.sleep(0.05)
        else:
            self.connection.sendall(data)

    do_GET = do_HEAD = do_PUT = do_POST = do_PATCH = do_DELETE = _handle


@contextmanager
def serve(nodes: list[str], script: Script) -> Iterator[list[str]]:
    """Runs the servers, and gives their URLs."""
    with ExitStack() as stack:
        urls = []
        for number, state in enumerate(nodes, start=1):
            if state == "down":
                # Bound but not listening: nobody else can get the port, and connections are refused.
                closed = stack.enter_context(socket.socket())
                closed.bind(("127.0.0.1", 0))
                urls.append(f"http://127.0.0.1:{closed.getsockname()[1]}")
                continue
            server = _Server(number, script)
            stack.callback(server.server_close)
            stack.callback(server.shutdown)
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            urls.append(f"http://127.0.0.1:{server.server_port}")
        yield urls
