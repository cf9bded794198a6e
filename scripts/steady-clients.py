"""Clients that read and write without a pause while nodes come and go, and miss nothing.

Each client has keys of its own, stores rising numbers in them at `quorum`, and reads them back. Each write
has the key's last context, and each request goes to a random node whose `GET /readyz` answers 200.
At the end, all keys are read through every node. Prints what came of it; exit code 1 if a request failed for
another reason than a cut connection, or if an acknowledged write is missing.
"""

import argparse
import http.client
import itertools
import random
import signal
import ssl
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

KEYS = 20
PATIENCE_SECONDS = 20.0
LOOK_EVERY_SECONDS = 0.05


@dataclass(eq=False)
class Node:
    """A node, and whether it was ready a moment ago."""

    host: str
    port: int
    tls: ssl.SSLContext | None
    is_ready: bool = False

    def connect(self) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection(
                self.host, self.port, timeout=PATIENCE_SECONDS, context=self.tls
            )
        return http.client.HTTPConnection(self.host, self.port, timeout=PATIENCE_SECONDS)

    def look(self) -> None:
        connection = self.connect()
        try:
            connection.request("GET", "/readyz")
            self.is_ready = connection.getresponse().status == 200
        except OSError, http.client.HTTPException:
            self.is_ready = False
        finally:
            connection.close()


@dataclass
class Client:
    """One client with its keys, and what it has seen."""

    name: str
    nodes: list[Node]
    stop: threading.Event
    headers: dict[str, str]
    acknowledged: dict[str, int] = field(default_factory=dict)
    contexts: dict[str, str] = field(default_factory=dict)
    outcomes: Counter[str] = field(default_factory=Counter)
    problems: list[str] = field(default_factory=list)
    connections: dict[Node, http.client.HTTPConnection] = field(default_factory=dict)

    def run(self) -> None:
        for number in itertools.count(1):
            key = f"{self.name}-{number % KEYS}"
            if not (writer := self.choose_node()):
                return
            if self.ask(writer, "PUT", key, str(number)) is not None:
                self.acknowledged[key] = number
            if reader := self.choose_node():
                self.check(reader, key)

    def choose_node(self) -> Node | None:
        """Waits for a ready node. Returns nothing once the client has to stop."""
        while not self.stop.is_set():
            ready = [node for node in self.nodes if node.is_ready]
            for node in self.connections.keys() - ready:
                self.connections.pop(node).close()
            if ready:
                return random.choice(ready)
            time.sleep(LOOK_EVERY_SECONDS)
        return None

    def check(self, node: Node, key: str) -> None:
        """Reads a key, which has to hold the last acknowledged number or a later one."""
        body = self.ask(node, "GET", key)
        wanted = self.acknowledged.get(key)
        if body is None or wanted is None:
            return
        # A cut connection may leave siblings, and the response then contains each of them.
        numbers = [int(word) for word in body.split() if word.isdigit()]
        if max(numbers, default=0) < wanted:
            self.problems.append(f"{key}: {wanted} was acknowledged, and {numbers} is there")

    def ask(self, node: Node, method: str, key: str, body: str | None = None) -> str | None:
        """The answer's body, or nothing if the connection was cut or the request failed."""
        if node not in self.connections:
            self.connections[node] = node.connect()
        headers = self.headers
        if method == "PUT" and key in self.contexts:
            headers = headers | {"Starling-Context": self.contexts[key]}
        try:
            self.connections[node].request(method, f"/v1/kv/steady/{key}", body, headers)
            answer = self.connections[node].getresponse()
            text = answer.read().decode()
        except OSError, http.client.HTTPException:
            self.outcomes["cut"] += 1
            self.connections.pop(node).close()
            return None
        # A 404 means that the first write of the key was cut.
        if answer.status not in (200, 204, 300, 404):
            self.outcomes["failed"] += 1
            self.problems.append(f"{method} {key}: {answer.status} {text}")
            return None
        self.outcomes["answered"] += 1
        if context := answer.getheader("Starling-Context"):
            self.contexts[key] = context
        return "" if answer.status == 404 else text


def watch(nodes: list[Node], stop: threading.Event) -> None:
    while not stop.is_set():
        for node in nodes:
            node.look()
        time.sleep(LOOK_EVERY_SECONDS)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nodes", nargs="+", metavar="URL", help="where a node takes clients")
    parser.add_argument("--clients", type=int, default=8, help="how many (8)")
    parser.add_argument("--seconds", type=float, help="how long; else until SIGTERM or SIGINT")
    parser.add_argument("--ca", type=Path, help="the certificate authority of nodes that use TLS")
    parser.add_argument("--token-file", type=Path, help="a token with `read` and `write`")
    parser.add_argument("--no-cuts", action="store_true", help="also fail if a connection is cut")
    return parser.parse_args()


def main() -> int:
    arguments = parse_arguments()
    tls = ssl.create_default_context(cafile=arguments.ca) if arguments.ca else None
    headers = {"Accept": "multipart/mixed, */*"}
    if arguments.token_file:
        headers["Authorization"] = f"Bearer {arguments.token_file.read_text().strip()}"
    places = [urlsplit(url) for url in arguments.nodes]
    nodes = [Node(place.hostname or "127.0.0.1", place.port or 7070, tls) for place in places]
    for node in nodes:
        node.look()
    stop, is_over = threading.Event(), threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    clients = [Client(f"client-{number}", nodes, stop, headers) for number in range(arguments.clients)]
    threads = [threading.Thread(target=client.run) for client in clients]
    watcher = threading.Thread(target=watch, args=[nodes, is_over], daemon=True)
    for thread in (watcher, *threads):
        thread.start()
    while not stop.is_set() and not all(client.acknowledged for client in clients):
        time.sleep(LOOK_EVERY_SECONDS)
    print(f"{len(clients)} clients read and write, in the bucket steady", flush=True)
    stop.wait(arguments.seconds)
    stop.set()
    for thread in threads:
        thread.join()
    is_over.set()
    for client, node in itertools.product(clients, nodes):
        # The node may have restarted since the client's last request.
        if connection := client.connections.pop(node, None):
            connection.close()
        for key in client.acknowledged:
            client.check(node, key)
    outcomes = sum((client.outcomes for client in clients), Counter())
    problems = [problem for client in clients for problem in client.problems]
    if arguments.no_cuts and outcomes["cut"]:
        problems.append("connections were cut")
    print("{answered} requests were answered, {failed} failed, {cut} connections cut".format_map(outcomes))
    print("\n".join(problems[:20]) or "nothing else failed, and every acknowledged write is there")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
