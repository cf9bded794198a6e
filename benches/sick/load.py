"""An open loop: requests are due at fixed times, and their latency counts from then."""

import gc
import json
import random
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException

# A little more than a node's own timeout, so that its error arrives.
TIMEOUT_SECONDS = 6


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: Mapping[str, object] | None = None
    headers: Mapping[str, str] = field(default_factory=dict)


# The kinds of request by name. Each function makes a new request.
type Workload = Mapping[str, Callable[[], Request]]


@dataclass(frozen=True)
class Sample:
    kind: str
    # When it was due, since the load began.
    second: float
    ms: float
    # The part of `ms` that this program has caused by sending late.
    late_ms: float
    error: str | None


class Connections:
    """Keep-alive connections to a node. A request never waits for one, and is never repeated."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.idle: deque[HTTPConnection] = deque()

    def send(self, request: Request) -> str | None:
        """Returns the error, if the request fails."""
        try:
            # Use all connections in turn, so that the node closes none for being idle.
            connection = self.idle.popleft()
        except IndexError:
            connection = HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)
        body = None if request.body is None else json.dumps(request.body)
        try:
            headers = {"Content-Type": "application/json", **request.headers}
            connection.request(request.method, request.path, body, headers)
            response = connection.getresponse()
            response.read()
        except OSError, HTTPException:
            connection.close()
            return "no response"
        self.idle.append(connection)
        # A read of siblings gets 300.
        return None if response.status <= 300 else str(response.status)


@contextmanager
def without_garbage_collection() -> Iterator[None]:
    """A collection stops all threads of this program, and that would count as the store's latency."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def run_load(workload: Workload, ports: Sequence[int], rate: int, seconds: int) -> list[Sample]:
    """Sends `rate` requests a second of each kind, to random nodes. Waits for the last response."""
    nodes = [Connections(port) for port in ports]
    kinds = list(workload)
    total_rate = rate * len(kinds)
    begun = time.monotonic()

    def sample(kind: str, second: float) -> Sample:
        due = begun + second
        late = time.monotonic() - due
        error = random.choice(nodes).send(workload[kind]())
        return Sample(kind, second, 1000 * (time.monotonic() - due), 1000 * late, error)

    sent = []
    with without_garbage_collection(), ThreadPoolExecutor(total_rate * (TIMEOUT_SECONDS + 1)) as threads:
        for number in range(total_rate * seconds):
            # In a fixed order, a kind would always meet the same moment of a periodic fault.
            if number % len(kinds) == 0:
                random.shuffle(kinds)
            second = number / total_rate
            time.sleep(max(0, begun + second - time.monotonic()))
            sent.append(threads.submit(sample, kinds[number % len(kinds)], second))
    return [request.result() for request in sent]
