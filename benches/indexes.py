#!/usr/bin/env python3
"""Measures indexes on three local nodes. Each part starts a cluster of its own.

build    builds an index on 100,000 keys under writes, a kill and a join, and compares queries with a list
writes   writes 1 KiB of JSON to buckets with and without an index, by turns
queries  times queries for ten keys in buckets of 100,000 and 1,000,000 keys, by turns
counts   counts 100,000 keys and lists them with the Python client, by turns. That client must be installed
"""

import base64
import json
import random
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from http.client import HTTPConnection
from importlib import import_module
from statistics import median
from urllib.parse import urlencode

from local_cluster import Cluster, run_parts

INDEXES = {"by-term": {"fields": ["/term"]}}
KINDS = {"ordinary": False, "exact": True}
COUNTED_KEYS = 100_000


def wait_for_index(cluster: Cluster, bucket: str) -> None:
    """Declares the index again until it is ready."""
    patch = {"indexes": INDEXES}
    while cluster.ask("PATCH", f"/v1/buckets/{bucket}", patch)["index_states"]["by-term"] != "ready":
        pass


def build(cluster: Cluster) -> None:
    """Exits with an error if a query differs from the list."""
    for kind, is_exact in KINDS.items():
        cluster.ask("PUT", f"/v1/buckets/{kind}", {"exact": is_exact})
        cluster.load(kind, 100_000, 1024)
    options = "--keys 100000 --no-load --rate 500 --duration 600"
    writers = [cluster.bench("write", kind, options) for kind in KINDS]
    try:
        for kind in KINDS:
            # Nobody waits for the response, so that the node dies during the builds.
            declaring = HTTPConnection("127.0.0.1", cluster.port)
            patch = json.dumps({"indexes": INDEXES})
            declaring.request("PATCH", f"/v1/buckets/{kind}", patch, {"Content-Type": "application/json"})
            time.sleep(0.2)
        cluster.connection.close()
        states = {it: cluster.ask("GET", f"/v1/buckets/{it}").get("index_states") for it in KINDS}
        cluster.script("kill", "2")
        print(f"killed a node at {states}")
        cluster.script("restart", "2")
        cluster.script("add")
        for kind in KINDS:
            wait_for_index(cluster, kind)
    finally:
        for writer in writers:
            writer.terminate()
            writer.communicate()
    for kind in KINDS:
        compare(cluster, kind)


def compare(cluster: Cluster, bucket: str) -> None:
    """Compares the whole index, and some ranges of it, with a list of the bucket."""
    listed = set()
    for key in cluster.keys(f"/v1/keys/{bucket}", values="true"):
        for version in key.get("versions", [key]):
            listed.add((json.loads(base64.b64decode(version["value"]))["term"], key["key"]))
    ordered, path = sorted(listed), f"/v1/index/{bucket}/by-term"
    for prefix in ["", "0", "7f", "fff", ordered[500][0]]:
        expected = [key for term, key in ordered if term.startswith(prefix)]
        for reverse, keys in {"false": expected, "true": expected[::-1]}.items():
            if [key["key"] for key in cluster.keys(path, prefix=prefix, reverse=reverse)] != keys:
                sys.exit(f"{bucket}: the query for the prefix {prefix!r} differs from the list")
    print(f"{bucket}: 10 queries equal the filtered list of {len(ordered):,} values")


def writes(cluster: Cluster) -> None:
    """Every write replaces a value, and changes its term."""
    for kind, is_exact in KINDS.items():
        rates: dict[str, list[float]] = {f"{kind}-plain": [], f"{kind}-indexed": []}
        for bucket in rates:
            cluster.ask("PUT", f"/v1/buckets/{bucket}", {"exact": is_exact})
            cluster.load(bucket, 10_000, 1024)
        wait_for_index(cluster, f"{kind}-indexed")
        for _ in range(7):
            for bucket, measured in rates.items():
                report = cluster.bench("write", bucket, "--no-load --warm-up 0.5 --duration 3").communicate()
                measured.append(json.loads(report[0])["per_second"])
        plain, indexed = (median(measured) for measured in rates.values())
        print(f"{kind}: {plain:,.0f} writes/s, {indexed:,.0f} with an index ({indexed / plain - 1:+.0%})")


def queries(cluster: Cluster) -> None:
    """Each query begins at a random term."""
    times: dict[int, list[float]] = {100_000: [], 1_000_000: []}
    for keys in times:
        cluster.load(f"keys-{keys}", keys, 100)
        begun = time.monotonic()
        wait_for_index(cluster, f"keys-{keys}")
        print(f"the index of {keys:,} keys was built in {time.monotonic() - begun:.1f} s")
    for _ in range(3_000):
        for keys, measured in times.items():
            query = urlencode({"start": f'"{random.getrandbits(63):016x}"', "limit": 10})
            begun = time.monotonic()
            page = cluster.ask("GET", f"/v1/index/keys-{keys}/by-term?{query}")
            measured.append(time.monotonic() - begun)
            assert len(page["keys"]) == 10
    for keys, measured in times.items():
        print(f"{keys:,} keys: a query for ten takes {1_000 * median(measured):.2f} ms")


def counts(cluster: Cluster) -> None:
    """Exits with an error if a count differs from its list."""
    client = import_module("starling").Client(f"http://127.0.0.1:{cluster.port}")
    for kind, is_exact in KINDS.items():
        cluster.ask("PUT", f"/v1/buckets/{kind}", {"exact": is_exact})
        cluster.load(kind, COUNTED_KEYS, 200)
        wait_for_index(cluster, kind)
        bucket = client.json(kind)
        compare_times(f"{kind} list", bucket.keys, bucket.count)
        by_term = [partial(call, "by-term") for call in (bucket.find_keys, bucket.find_count)]
        compare_times(f"{kind} query", *by_term)


def compare_times(name: str, keys: Callable[[], Iterable[str]], count: Callable[[], int]) -> None:
    times: dict[str, list[float]] = {"listing": [], "counting": []}
    for _ in range(5):
        for way, measured in times.items():
            begun = time.monotonic()
            found = count() if way == "counting" else sum(1 for _ in keys())
            measured.append(time.monotonic() - begun)
            if found != COUNTED_KEYS:
                sys.exit(f"{name}: {way} gives {found:,} keys")
    listing, counting = (median(measured) for measured in times.values())
    print(f"{name}: listed in {listing:.2f} s, counted in {counting:.2f} s ({listing / counting:.1f} times)")


if __name__ == "__main__":
    run_parts(__doc__, build, writes, queries, counts)
