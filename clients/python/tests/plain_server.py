"""A server that answers all requests alike, and counts its connections."""

import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class PlainServer(ThreadingHTTPServer):
    """Answers each request with its own path, as JSON. An edit gets a counter."""

    daemon_threads = True
    block_on_close = False
    request_queue_size = 256

    def __init__(self, delay_seconds: float, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.delay_seconds = delay_seconds
        self.is_open = threading.Event()
        """No answer is given before this is set."""
        self.is_open.set()
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.connections: set[socket.socket] = set()
        self.most_connections = 0
        self.all_connections = 0
        self.paths: list[str] = []
        self.senders: list[str] = []
        self.request_ids: list[str | None] = []
        self.returned_id: Callable[[str | None], str | None] = lambda sent: sent
        """Chooses the `Starling-Request-Id` of a response."""
        self.lock = threading.Lock()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Clients that give up are part of the tests."""


class _Handler(BaseHTTPRequestHandler):
    server: PlainServer
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: Any) -> None:
        """Prints nothing."""

    def setup(self) -> None:
        super().setup()
        with self.server.lock:
            self.server.connections.add(self.connection)
            self.server.all_connections += 1
            self.server.most_connections = max(self.server.most_connections, len(self.server.connections))

    def finish(self) -> None:
        with self.server.lock:
            self.server.connections.discard(self.connection)
        super().finish()

    def _answer(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        with self.server.lock:
            self.server.paths.append(self.path)
            self.server.senders += self.headers.get_all("starling-sender", [])
            self.server.request_ids.append(self.headers["starling-request-id"])
        time.sleep(self.server.delay_seconds)
        self.server.is_open.wait()
        body = b"" if self.command == "PUT" else f'"{self.path.partition("?")[0]}"'.encode()
        if self.command == "POST":
            body = b'{"counters":{"/n":1}}'
        self.send_response(204 if self.command == "PUT" else 200)
        self.send_header("ETag", '"e1"')
        if request_id := self.server.returned_id(self.headers["starling-request-id"]):
            self.send_header("Starling-Request-Id", request_id)
        if body:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = _answer


@contextmanager
def serve(delay_seconds: float = 0.0, tls: ssl.SSLContext | None = None) -> Iterator[PlainServer]:
    """Runs a `PlainServer`."""
    server = PlainServer(delay_seconds, tls)
    is_over = threading.Event()

    def accept() -> None:
        # `serve_forever` wakes up regularly. A fork in C hangs if another thread waits for the GIL just then.
        while not is_over.is_set():
            server.handle_request()

    server.verify_request = lambda *_: not is_over.is_set()
    thread = threading.Thread(target=accept, daemon=True)
    thread.start()
    try:
        yield server
    finally:
        is_over.set()
        socket.create_connection(("127.0.0.1", server.server_port)).close()
        thread.join()
        server.server_close()
