"""A proxy in front of a node that requires a token, as a cluster with `auth = "enforce"` does.

It lets the page's token handling be tested on a cluster without authentication, and under a path prefix.
"""

import json
import re
import sys
import threading
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

# The path under which the proxy serves the node.
PREFIX = "/starling"
OPEN = re.compile(r"/(healthz|readyz|ui(/.*)?|openapi\.json|errors/.*)?")
KEYS = re.compile(r"/v1/(kv|kv64|keys|explain|explain64|batch)\b")
# Per-connection headers, which are not forwarded.
OF_CONNECTIONS = {"connection", "transfer-encoding", "content-length", "date", "server"}


class Passage(BaseHTTPRequestHandler):
    """One request on its way to the node."""

    protocol_version = "HTTP/1.1"
    server: Gate

    def refuse(self, status: int, code: str, detail: str) -> None:
        """Answers with a problem."""
        problem = {"type": f"/errors/{code}", "title": code, "status": status, "code": code, "detail": detail}
        body = json.dumps(problem).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/problem+json")
        self.send_header("Content-Length", str(len(body)))
        if status == 401:
            self.send_header("WWW-Authenticate", "Bearer")
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def do_GET(self) -> None:
        """Judges a request by its token, and passes it on."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if not self.path.startswith(f"{PREFIX}/"):
            return self.refuse(404, "no-such-route", "the node is not here")
        self.path = self.path.removeprefix(PREFIX)
        path = self.path.split("?")[0]
        token = (self.headers.get("Authorization") or "").removeprefix("Bearer ")
        if not OPEN.fullmatch(path) and token not in {self.server.token, self.server.weak_token}:
            detail = (
                "this token is unknown, has expired or was revoked" if token else "this call needs a token"
            )
            self.refuse(401, "unauthenticated", detail)
        elif token == self.server.weak_token and KEYS.match(path):
            self.refuse(403, "forbidden", "the token lacks the right read")
        else:
            self.pass_on(body)
        return None

    do_HEAD = do_POST = do_GET

    def pass_on(self, body: bytes) -> None:
        """Forwards the request without its token, which the node would refuse as unknown."""
        del self.headers["Authorization"]
        node = HTTPConnection("127.0.0.1", self.server.node_port, timeout=60)
        try:
            node.request(self.command, self.path, body or None, dict(self.headers.items()))
            answer = node.getresponse()
            content = answer.read()
        finally:
            node.close()
        self.send_response(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in OF_CONNECTIONS:
                self.send_header(name, value)
        if answer.status not in (204, 304):
            self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, format: str, *args: object) -> None:
        """Disables logging."""


class Gate(ThreadingHTTPServer):
    """Proxies a local node until it is closed."""

    daemon_threads = True
    token = "starling_gate_all-rights"
    weak_token = "starling_gate_no-keys"

    def __init__(self, port: int, node_port: int) -> None:
        super().__init__(("127.0.0.1", port), Passage)
        self.node_port = node_port
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """The page cancels its wait for a key when it shows another one. That is no error."""
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)

    def close(self) -> None:
        """Takes no more requests."""
        self.shutdown()
        self.server_close()
