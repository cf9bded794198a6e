"""A temporary cluster for the checks of the web page."""

import json
import secrets
import sys
import urllib.request
from email.message import Message
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))

from chaos.nodes import ClusterScript


class Cluster(ClusterScript):
    """Nodes that cluster.sh runs in a folder."""

    def __init__(self, folder: str, base_port: int) -> None:
        # A transition must last until the page is checked.
        super().__init__(f"{folder}/cluster", base_port, STARLING_STREAMING_MAX_BYTES_PER_SECOND="60000")
        self.base_port = base_port
        self.token = ""

    def url(self, node: int, path: str) -> str:
        """The URL of a path at a node."""
        return f"http://127.0.0.1:{self.base_port + 10 * (node - 1)}{path}"

    def start_with_tokens(self) -> None:
        """Starts three nodes that enforce tokens. Later requests use an admin token."""
        self.environment["STARLING_AUTH"] = "enforce"
        self.environment["STARLING_CLUSTER_SECRET"] = secrets.token_hex()
        self.run("up", "3")
        self.token = Path(self.environment["CLUSTER_DIR"], "node-1/data/admin-token").read_text().strip()

    def send(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> tuple[bytes, Message]:
        """Sends a request to node 1, and returns the body and headers of the response."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        if self.token:
            named["Authorization"] = f"Bearer {self.token}"
        request = urllib.request.Request(self.url(1, path), body, named, method=method)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=20) as response:
            return response.read(), response.headers

    def ask(self, method: str, path: str, body: str | None = None, **headers: str) -> str:
        """Sends and returns text."""
        return self.send(method, path, None if body is None else body.encode(), **headers)[0].decode()

    def send_json(self, method: str, path: str, **fields: object) -> str:
        """Sends a JSON object."""
        return self.ask(method, path, json.dumps(fields), Content_Type="application/json")

    def write_many(self, start: int, count: int) -> None:
        """Writes keys in one batch, and reads as many."""
        keys = [f"book-{number}" for number in range(start, start + count)]
        writes = [{"method": "PUT", "bucket": "books", "key": key, "text": key * 50} for key in keys]
        reads = [{"method": "GET", "bucket": "books", "key": key} for key in keys]
        for operations in (writes, reads):
            self.send_json("POST", "/v1/batch", operations=operations)
