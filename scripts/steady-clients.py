"""Clients that read and write without a pause while nodes come and go, and miss nothing.

Each client has keys of its own, stores rising numbers in them at `quorum`, and reads them back. It asks a
node only while `GET /readyz` of that node answers 200, and goes on with another one if its connection is cut.
At the end, all keys are read through every node. Prints what came of it; exit code 1 if a request failed for
another reason than a cut connection, or if an acknowledged write is missing.
"""

import argparse
import http.client
import itertools
import signal
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from urllib.parse import urlsplit

KEYS = 20
PATIENCE_SECONDS = 20.0
LOOK_EVERY_SECONDS = 0.05


@dataclass
class Node:
    """A node, and whether it was ready a moment ago."""

    host: str
    port: int
    is_ready: bool = False

    def connect(self) -> http.client.HTTPConnection:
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
    acknowledged: dict[str, int] = field(default_factory=dict)
    outcomes: Counter[str] = field(default_factory=Counter)
    problems: list[str] = field(default_factory=list)
    node: Node | None = None
    connection: http.client.HTTPConnection | None = None

    def run(self) -> None:
        for number in itertools.count(1):
            if self.stop.is_set():
                return
            key = f"{self.name}-{number % KEYS}"
            if self.ask("PUT", key, str(number)) is not None:
                self.acknowledged[key] = number
            self.check(key)

    def check(self, key: str) -> None:
        """Reads a key, which has to hold the last acknowledged number or a later one."""
        body = self.ask("GET", key)
        wanted = self.acknowledged.get(key)
        if body is None or wanted is None:
            return
        # A cut connection may leave siblings, and the response then contains each of them.
        numbers = [int(word) for word in body.split() if word.isdigit()]
        if max(numbers, default=0) < wanted:
            self.problems.append(f"{key}: {wanted} was acknowledged, and {numbers} is there")

    def ask(self, method: str, key: str, body: str | None = None) -> str | None:
        """The answer's body, or nothing if the connection was cut or the request failed."""
        while self.node is None or not self.node.is_ready:
            if self.stop.is_set():
                return None
            self.leave()
            ready = [node for node in self.nodes if node.is_ready]
            self.node = ready[hash(key) % len(ready)] if ready else None
            if not ready:
                time.sleep(LOOK_EVERY_SECONDS)
        self.connection = self.connection or self.node.connect()
        headers = {"Accept": "multipart/mixed, */*"}
        try:
            self.connection.request(method, f"/v1/kv/steady/{key}", body, headers)
            answer = self.connection.getresponse()
            text = answer.read().decode()
        except OSError, http.client.HTTPException:
            self.outcomes["cut"] += 1
            self.leave()
            return None
        if answer.status in (200, 204, 300):
            self.outcomes["answered"] += 1
            return text
        if answer.status == 404:
            # The first write of the key may have been cut.
            self.outcomes["answered"] += 1
            return ""
        self.outcomes["failed"] += 1
        self.problems.append(f"{method} {key}: {answer.status} {text}")
        return None

    def leave(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection, self.node = None, None


def watch(nodes: list[Node], stop: threading.Event) -> None:
    while not stop.is_set():
        for node in nodes:
            node.look()
        time.sleep(LOOK_EVERY_SECONDS)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nodes", nargs="+", metavar="URL", help="where a node takes clients")
    parser.add_argument("--clients", type=int, default=8, help="how many (8)")
    parser.add_argument("--seconds", type=float, help="how long; else until SIGTERM or SIGINT")
    arguments = parser.parse_args()
    places = [urlsplit(url) for url in arguments.nodes]
    nodes = [Node(place.hostname or "127.0.0.1", place.port or 7070) for place in places]
    for node in nodes:
        node.look()
    stop, is_over = threading.Event(), threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    clients = [Client(f"client-{number}", nodes, stop) for number in range(arguments.clients)]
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
    stop.clear()
    for client, node in itertools.product(clients, nodes):
        client.leave()
        client.node = node
        for key in client.acknowledged:
            client.check(key)
    outcomes = sum((client.outcomes for client in clients), Counter())
    problems = [problem for client in clients for problem in client.problems]
    print(f"{outcomes['answered']} requests were answered, {outcomes['cut']} connections cut")
    print("\n".join(problems[:20]) or "nothing else failed, and every acknowledged write is there")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
