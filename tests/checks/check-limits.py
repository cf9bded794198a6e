"""Takes the limits of docs/limits.md to their maxima in pairs, on a node with 512 MiB of memory.

Each request is sent alone, and then a hundred times at once. Alone, it has to get its expected status. In the
crowd it may also get 429, 503 or 504. The node has to stay within its memory, and has to answer another
client's GET meanwhile. That client retries only while the node limits the number of its requests, which
depends on the speed of the machine. It must never be refused for lack of memory.

The node runs in a mount namespace in which /proc/meminfo shows 512 MiB, so it plans its memory as on such a
machine. Nothing ends the node beyond that size, so this check can report how much it took.
"""

import argparse
import json
import os
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urljoin

sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))

from chaos.nodes import Process, reserve_ports, server_command, spawn

MIB = 1 << 20
MEMORY = 512 * MIB
CROWD = 100
# This finds a node that has stopped answering. It measures no speed: the usual wait is below a second.
LONGEST_WAIT_SECONDS = 15
# A crowd can leave a gigabyte of index rows to write. On a busy machine, that takes over a minute.
LONGEST_BACKLOG_SECONDS = 300
BUSY = {429, 503, 504}
TOO_MANY_IN_FLIGHT = b"requests in flight"
# The node refuses a large body before it has read it, and then closes the connection.
CLOSED = 0

# Each zero byte takes two bytes in an index, and six in JSON.
LONG_KEY = "\0" * 2040
SIBLING = {"Starling-Context": "none"}
LARGE_HEADERS = {"Content-Type": "text/" + "x" * 30_000, "Starling-Meta-Note": "x" * 4000}
MANY_NAMES = {f"{number:x}": "" for number in range(1400)}
WIDE_INDEXES = {f"i{number}": {"fields": ["/tags", "/text", "/text", f"/{number}"]} for number in range(8)}
ONE_INDEX = {"i0": {"fields": ["/tags"]}}


@dataclass
class Request:
    """A request, and the statuses that it may get when it is alone."""

    method: str
    path: str
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    expected: tuple[int, ...] = (200, 204)


# Makes the request of the client with this number.
type Requests = Callable[[int], Request]
type Pair = Callable[[Node], Iterator[tuple[str, Requests]]]
PAIRS: list[Pair] = []


def pair(function: Pair) -> Pair:
    PAIRS.append(function)
    return function


def encoded(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def long_path(bucket: str) -> str:
    return f"kv/{bucket}/{'%00' * len(LONG_KEY)}"


def tags(first: int = 0) -> dict[str, Any]:
    """A value with the most terms, and the longest ones."""
    return {"tags": list(range(first, first + 256)), "text": "\0" * 256}


def batch(operations: list[dict[str, Any]], **more: bool) -> bytes:
    return encoded({"operations": operations, **more})


class Node:
    """One node with 512 MiB."""

    def __init__(self, process: Process, port: int) -> None:
        self.process, self.port = process, port

    def send(self, request: Request) -> tuple[int, bytes]:
        """Returns the status, and the start of the body."""
        connection = HTTPConnection("127.0.0.1", self.port, timeout=120)
        try:
            connection.connect()
            with suppress(OSError):
                headers = {"Content-Type": "application/json", **request.headers}
                connection.request(
                    request.method, urljoin("/v1/", request.path), request.body or None, headers
                )
            response = connection.getresponse()
            start = response.read(1000)
            while response.read(MIB):
                pass
            return response.status, start
        except (OSError, HTTPException) as error:
            return CLOSED, repr(error).encode()
        finally:
            connection.close()

    def must(self, request: Request) -> bytes:
        """Sends a request alone. An earlier crowd, or the build of an index, may still delay it."""
        deadline = time.monotonic() + LONGEST_BACKLOG_SECONDS
        while (response := self.send(request))[0] in BUSY and time.monotonic() < deadline:
            time.sleep(0.1)
        if response[0] not in request.expected:
            sys.exit(f"{request.method} {request.path[:60]} got {response}")
        return response[1]

    def ask_as_another_client(self) -> tuple[int, float]:
        """Returns the status of a small GET, and the seconds that it took with its retries."""
        asked = time.monotonic()
        while True:
            status, body = self.send(Request("GET", "kv/other/key"))
            seconds = time.monotonic() - asked
            if status != 429 or TOO_MANY_IN_FLIGHT not in body or seconds > LONGEST_WAIT_SECONDS:
                return status, seconds
            time.sleep(0.1)

    def configure(self, bucket: str, **properties: Any) -> None:
        self.must(Request("PATCH", f"buckets/{bucket}", encoded(properties), expected=(200, 202)))
        self.must(Request("GET", f"index/{bucket}/i0?limit=1", expected=(200, 404)))

    def peak_bytes(self) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) << 10


@contextmanager
def small_node(binary: Path, more_settings: dict[str, str]) -> Iterator[Node]:
    base, reservation = reserve_ports()
    with reservation, tempfile.TemporaryDirectory() as folder:
        Path(folder, "meminfo").write_text(f"MemTotal: {MEMORY >> 10} kB\n")
        settings = {
            "id": "node-1",
            "http": f"127.0.0.1:{base + 1}",
            "peer": f"127.0.0.1:{base + 2}",
            "data_dir": f"{folder}/data",
            "partitions": 64,
            "log.filter": "error",
            **more_settings,
        }
        script = 'mount --bind "$0/meminfo" /proc/meminfo && exec "$@"'
        command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, folder]
        command += server_command(binary, Path(folder, "node.toml"), settings)
        node = Node(spawn(command, None, os.environ), base + 1)
        try:
            while node.send(Request("GET", "/readyz"))[0] != 200:
                if node.process.poll() is not None:
                    sys.exit("the node has not started")
                time.sleep(0.05)
            node.must(Request("PUT", "kv/other/key", b"value"))
            yield node
        finally:
            node.process.kill()
            node.process.wait()


@pair
def paths_and_levels(node: Node) -> Iterator[tuple[str, Requests]]:
    node.configure("b", documents=True)
    branch = '{"":' * 29 + "0" + "}" * 29

    def edit(client: int) -> Request:
        paths = ",".join(f'"/{client}-{number}":{{"a":{branch},"b":{branch}}}' for number in range(100))
        return Request("POST", "kv/b/k", f'{{"set":{{{paths}}}}}'.encode(), expected=(200, 413))

    yield "edits of one key", edit


@pair
def fields_and_document_size(node: Node) -> Iterator[tuple[str, Requests]]:
    document = encoded({f"{number:x}": 0 for number in range(110_000)})
    increment = encoded({"increment": {"/0": 1}})
    for bucket in ("documents", "exact"):
        node.configure(bucket, **{bucket: True, "changes": True, "indexes": ONE_INDEX})
        yield f"PUT in {bucket}", of_keys("PUT", f"kv/{bucket}/", document)
    for path in ("kv/documents/0", "keys/documents", "changes/documents?since=beginning"):
        yield f"GET {path}", same(Request("GET", path))
    yield "edits in documents", same(Request("POST", "kv/documents/0", increment))
    yield "edits in exact", same(Request("POST", "kv/exact/0", increment))


@pair
def elements_and_edit_size(node: Node) -> Iterator[tuple[str, Requests]]:
    node.configure("b", documents=True)
    yield "an edit", same(Request("POST", "kv/b/k", encoded({"remove": {"/a": list(range(600_000))}})))
    yield "a PUT", same(Request("PUT", "kv/b/k", encoded({"a": [0] * 2_000_000}), expected=(413,)))


@pair
def terms_and_key_size(node: Node) -> Iterator[tuple[str, Requests]]:
    for bucket in ("ordinary", "exact"):
        node.configure(bucket, exact=bucket == "exact", indexes=WIDE_INDEXES)
        yield f"PUT in {bucket}", of_keys("PUT", long_path(bucket), encoded(tags()))
        yield f"a query in {bucket}", same(Request("GET", f"index/{bucket}/i0?limit=1000"))
        yield f"DELETE in {bucket}", of_keys("DELETE", long_path(bucket), b"")


@pair
def terms_and_siblings(node: Node) -> Iterator[tuple[str, Requests]]:
    for sibling in range(99):
        node.must(Request("PUT", long_path("b"), encoded(tags(256 * sibling)), SIBLING))
    node.configure("b", indexes={"i0": WIDE_INDEXES["i0"]})
    yield "a query", same(Request("GET", "index/b/i0?limit=1000"))
    yield "one more sibling", same(Request("PUT", long_path("b"), encoded(tags(-256)), SIBLING, (204, 409)))
    yield "DELETE", same(Request("DELETE", long_path("b")))


@pair
def index_fields_and_value_size(node: Node) -> Iterator[tuple[str, Requests]]:
    node.configure("wide", indexes={"i0": {"fields": ["/tags", "/text"]}})
    value = encoded(tags() | {"text": "x" * 8_000_000})
    yield "terms", of_keys("PUT", "kv/wide/", value)
    deep = {f"i{it}": {"fields": [f"{'/a' * 31}/{it}{field}" for field in range(4)]} for it in range(8)}
    node.configure("deep", indexes=deep)
    yield "levels", of_keys("PUT", "kv/deep/", b'{"a":' * 32 + encoded("x" * 8_000_000) + b"}" * 32)


@pair
def metadata_and_pages(node: Node) -> Iterator[tuple[str, Requests]]:
    node.configure("exact", exact=True, changes=True, indexes=ONE_INDEX)
    node.configure("siblings", changes=True, indexes=ONE_INDEX)
    for number in range(100):
        value = encoded({"tags": list(range(10 * number, 10 * number + 10))})
        node.must(Request("PUT", "kv/siblings/k", value, LARGE_HEADERS | SIBLING))
        node.must(Request("PUT", f"kv/exact/{number}", value, LARGE_HEADERS))
    for bucket in ("siblings", "exact"):
        for path in (f"index/{bucket}/i0?", f"keys/{bucket}?", f"changes/{bucket}?since=beginning&"):
            yield f"GET {path[:-1]}", same(Request("GET", f"{path}limit=1000"))
    yield "HEAD", same(Request("HEAD", "kv/siblings/k", expected=(300,)))


@pair
def siblings_and_value_size(node: Node) -> Iterator[tuple[str, Requests]]:
    for sibling in range(8):
        # Random bytes take more memory on their way to a file. This node has room for four values.
        expected = (204,) if sibling < 4 else (409,)
        node.must(Request("PUT", "kv/b/k", random.randbytes(8 * MIB), SIBLING, expected))
    yield "GET", same(Request("GET", "kv/b/k", expected=(300,)))
    yield "HEAD", same(Request("HEAD", "kv/b/k", expected=(300,)))
    yield "a list", same(Request("GET", "keys/b"))
    yield "PUT", same(Request("PUT", "kv/b/k", b"x" * (8 * MIB)))


@pair
def operations_and_key_size(node: Node) -> Iterator[tuple[str, Requests]]:
    node.configure("exact", exact=True)
    for bucket in ("ordinary", "exact"):
        keys = [{"bucket": bucket, "key": f"{LONG_KEY}{number}"} for number in range(1000)]
        puts = batch([{"method": "PUT", "text": "x" * 4000, **key} for key in keys], atomic=bucket == "exact")
        yield f"PUTs in {bucket}", same(Request("POST", "batch", puts))
        yield (
            f"GETs in {bucket}",
            same(Request("POST", "batch", batch([{"method": "GET", **key} for key in keys]))),
        )
        yield f"a list of {bucket}", same(Request("GET", f"keys/{bucket}?limit=1000"))


@pair
def operations_and_stored_size(node: Node) -> Iterator[tuple[str, Requests]]:
    node.configure("b", documents=True)
    keys = [{"bucket": "b", "key": str(number)} for number in range(1000)]
    for start in range(0, 1000, 100):
        puts = [{"method": "PUT", "json": {"text": "x" * 60_000}, **key} for key in keys[start : start + 100]]
        node.must(Request("POST", "batch", batch(puts)))
    edits = [{"method": "POST", "edit": {"increment": {"/n": 1}}, **key} for key in keys]
    yield "edits", same(Request("POST", "batch", batch(edits)))
    yield "GETs", same(Request("POST", "batch", batch([{"method": "GET", **key} for key in keys])))


@pair
def operations_and_metadata(node: Node) -> Iterator[tuple[str, Requests]]:
    node.configure("exact", exact=True)
    puts: list[dict[str, Any]] = [
        {"method": "PUT", "bucket": "exact", "key": str(it), "text": "", "meta": MANY_NAMES}
        for it in range(1000)
    ]
    yield "too many names", same(Request("POST", "batch", batch(puts), expected=(400,)))
    yield "PUTs", same(Request("POST", "batch", batch(puts[:70])))
    gets: list[dict[str, Any]] = [
        {"method": "GET", "bucket": "exact", "key": str(it % 70)} for it in range(999)
    ]
    for name, operations in (("GETs", gets), ("GETs and a PUT", [*gets, puts[0]])):
        yield name, same(Request("POST", "batch", batch(operations, atomic=True), expected=(200, 413)))
    yield "a list", same(Request("GET", "keys/exact"))


@pair
def buckets_and_name_size(node: Node) -> Iterator[tuple[str, Requests]]:
    yield "lists", same(Request("GET", "buckets"))
    yield "lists with counts", same(Request("GET", "buckets?all=true"))


# Creating so many buckets by requests would take minutes.
SETTINGS: dict[Pair, dict[str, str]] = {
    buckets_and_name_size: {f"buckets.{number:0128}.w": "all" for number in range(10_000)}
}


def same(request: Request) -> Requests:
    return lambda _: request


def of_keys(method: str, path: str, body: bytes) -> Requests:
    """Each client appends its number to the key."""
    return lambda client: Request(method, f"{path}{client}", body)


def check(node: Node, name: str, requests: Requests) -> list[str]:
    """Sends a request alone and in a crowd. Returns what was wrong."""
    began, alone = time.monotonic(), requests(0)
    node.must(alone)
    others: list[tuple[int, float]] = []
    with ThreadPoolExecutor(CROWD) as pool:
        crowd = [pool.submit(node.send, requests(client)) for client in range(CROWD)]
        while not others or wait(crowd, timeout=0.05).not_done:
            others.append(node.ask_as_another_client())
    if node.process.poll() is not None:
        sys.exit(f"{name}: the node has ended")
    statuses, peak = Counter(sent.result()[0] for sent in crowd), node.peak_bytes()
    slowest = max(seconds for _, seconds in others)
    print(
        f"{name:62} {peak // MIB:4} MiB {time.monotonic() - began:5.1f} s  "
        f"slowest GET {slowest:4.1f} s  {dict(statuses)}",
        flush=True,
    )
    allowed = {*alone.expected, *BUSY, *([CLOSED] if len(alone.body) > 64 << 10 else [])}
    problems = {
        f"the node took {peak // MIB} MiB": peak > MEMORY,
        f"another client waited for {slowest:.0f} s": slowest > LONGEST_WAIT_SECONDS,
        f"the crowd got {dict(statuses)}": not allowed.issuperset(statuses),
        f"another client's GETs got {Counter(status for status, _ in others)}": any(
            it != 200 for it, _ in others
        ),
    }
    return [f"{name}: {problem}" for problem, is_there in problems.items() if is_there]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="an optimised build of starling")
    parser.add_argument("--only", default="", help="a part of the names of the pairs to check")
    arguments, wrong = parser.parse_args(), []
    for play in (it for it in PAIRS if arguments.only in it.__name__):
        with small_node(arguments.binary.resolve(), SETTINGS.get(play, {})) as node:
            for name, requests in play(node):
                wrong += check(node, f"{play.__name__.replace('_', ' ')}: {name}", requests)
    if wrong:
        sys.exit("\n".join(wrong))
    print("the node stayed within 512 MiB, and answered other clients")


if __name__ == "__main__":
    main()
