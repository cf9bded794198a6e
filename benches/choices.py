#!/usr/bin/env python3
"""Measures consistency levels and limits on three local nodes. Each part starts a cluster of its own.

levels   the processor time, calls between nodes and latency of each choice, by turns
flood    a limited bucket gets a flood from 64 connections, beside a client of another bucket
quota    how soon a full bucket refuses writes, and accepts them again
"""

import json
import time
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse
from statistics import median

from local_cluster import Cluster, run_parts

KEYS, REQUESTS, TURNS = 100, 3_000, 5
VALUE = b"x" * 1024


@dataclass(frozen=True)
class Choice:
    """One kind of request."""

    method: str
    bucket: str
    query: str
    has_session: bool = False


CHOICES = [
    *(Choice("PUT", "ordinary", f"consistency={level}") for level in ("any", "one", "quorum", "all")),
    Choice("PUT", "ordinary", "consistency=one", has_session=True),
    Choice("PUT", "exact", "consistency=quorum"),
    Choice("GET", "ordinary", "consistency=all"),
    *(
        Choice("GET", bucket, query, has_session)
        for bucket in ("ordinary", "exact")
        for query, has_session in [
            ("consistency=one", False),
            ("consistency=one", True),
            ("max_staleness=10s", False),
            ("consistency=quorum", False),
        ]
    ),
]


def connect(cluster: Cluster) -> list[HTTPConnection]:
    """A connection to each node."""
    return [HTTPConnection("127.0.0.1", cluster.port + 10 * node) for node in range(3)]


def send(node: HTTPConnection, method: str, target: str, session: str | None = None) -> HTTPResponse:
    """Sends a request for a key, and reads its response."""
    headers = {"Starling-Session": session} if session else {}
    node.request(method, f"/v1/kv/{target}", VALUE if method == "PUT" else None, headers)
    response = node.getresponse()
    response.read()
    return response


def totals(nodes: list[HTTPConnection]) -> list[float]:
    """The processor seconds of all nodes, and their calls to one another."""
    lines = []
    for node in nodes:
        node.request("GET", "/metrics")
        lines += node.getresponse().read().decode().splitlines()
    names = ["starling_process_cpu_seconds_total", "starling_replica_calls_total"]
    return [sum(float(line.split()[-1]) for line in lines if line.startswith(name)) for name in names]


def measure(nodes: list[HTTPConnection], choice: Choice) -> tuple[float, float, float]:
    """The processor µs, the calls and the median µs of a request. Each node has seen each key before."""
    sessions: dict[int, str | None] = {}

    def request(number: int) -> float:
        key, begun = number % KEYS, time.monotonic()
        session = sessions.get(key, "new") if choice.has_session else None
        response = send(nodes[number % 3], choice.method, f"{choice.bucket}/{key}?{choice.query}", session)
        assert response.status < 300, (choice, response.status)
        sessions[key] = response.getheader("Starling-Session")
        return time.monotonic() - begun

    for number in range(3 * KEYS):
        request(number)
    before = totals(nodes)
    latency = median(request(number) for number in range(REQUESTS))
    seconds, calls = ((end - start) / REQUESTS for start, end in zip(before, totals(nodes), strict=True))
    return 1e6 * seconds, calls, 1e6 * latency


def levels(cluster: Cluster) -> None:
    """One request at a time, to each node in turn."""
    cluster.ask("PUT", "/v1/buckets/exact", {"exact": True})
    nodes = connect(cluster)
    turns = [{choice: measure(nodes, choice) for choice in CHOICES} for _ in range(TURNS)]
    for choice in CHOICES:
        processor, calls, latency = (median(turn[choice][at] for turn in turns) for at in range(3))
        name = f"{choice.method} {choice.bucket} {choice.query}{' session' if choice.has_session else ''}"
        print(f"{name:40} {processor:4.0f} µs of processor, {calls:.2f} calls, takes {latency:4.0f} µs")


def flood(cluster: Cluster) -> None:
    """Both clients read and write through one node. The quiet one sends 500 requests a second."""
    for bucket in ("quiet", "limited", "unlimited"):
        cluster.load(bucket, 10_000, 1024)
    cluster.ask("PATCH", "/v1/buckets/limited", {"limits": {"requests_per_second": 1_000}})
    figures: dict[str, list[tuple[float, float]]] = {"no": [], "limited": [], "unlimited": []}
    options = "--no-load --warm-up 2 --duration 6"
    for _ in range(TURNS):
        for bucket, measured in figures.items():
            flooding = None if bucket == "no" else cluster.bench("mixed", bucket, options)
            quiet = json.loads(cluster.bench("mixed", "quiet", f"{options} --rate 500").communicate()[0])
            rate = json.loads(flooding.communicate()[0])["per_second"] if flooding else 0
            measured.append((rate, quiet["total"]["latency"]["p99_us"]))
    for bucket, measured in figures.items():
        rate, p99_us = (median(column) for column in zip(*measured, strict=True))
        print(f"{bucket} flood: {rate:,.0f} requests/s; the other client's p99 is {p99_us / 1_000:.1f} ms")


def quota(cluster: Cluster) -> None:
    """The times are those of the last node."""
    nodes = connect(cluster)
    for bucket, is_exact in {"ordinary": False, "exact": True}.items():
        cluster.ask("PUT", f"/v1/buckets/{bucket}", {"exact": is_exact, "limits": {"stored_bytes": 100_000}})
        time.sleep(2)
        for method, status in [("PUT", 403), ("DELETE", 204)]:
            for key in range(KEYS):
                send(nodes[0], method, f"{bucket}/{key}")
            begun = time.monotonic()
            while any(send(node, "PUT", f"{bucket}/probe").status != status for node in nodes):
                time.sleep(0.1)
            print(f"{bucket}: writes get {status} {time.monotonic() - begun:.1f} s after the last {method}")


if __name__ == "__main__":
    run_parts(__doc__, levels, flood, quota)
