#!/usr/bin/env python3
"""Measures indexes on three local nodes. Each part starts a cluster of its own.

build    builds an index on 100,000 keys under writes, a kill and a join, and compares queries with a list
writes   writes 1 KiB of JSON to buckets with and without an index, by turns
queries  times queries for ten keys in buckets of 100,000 and 1,000,000 keys, by turns
"""

import argparse
import base64
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import Any
from urllib.parse import urlencode

ROOT = Path(__file__).resolve().parent.parent
INDEXES = {"by-term": {"fields": ["/term"]}}
KINDS = {"ordinary": False, "exact": True}


@dataclass
class Cluster:
    """The nodes of scripts/cluster.sh, and a connection to the first."""

    binary: Path
    folder: str
    port: int

    def __post_init__(self) -> None:
        self.connection = HTTPConnection("127.0.0.1", self.port)

    def script(self, *arguments: str) -> None:
        """Runs scripts/cluster.sh."""
        environment = {
            "CLUSTER_BINARY": str(self.binary),
            "CLUSTER_DIR": self.folder,
            "CLUSTER_BASE_PORT": str(self.port),
        }
        command: list[str | Path] = [ROOT / "scripts/cluster.sh", *arguments]
        subprocess.run(command, env=os.environ | environment, check=True, stdout=subprocess.DEVNULL)

    def ask(self, method: str, target: str, body: object = None) -> Any:
        """The JSON of a successful response."""
        if body is not None:
            # The node may have closed an idle connection.
            self.connection.close()
        text = None if body is None else json.dumps(body)
        self.connection.request(method, target, text, {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        if response.status >= 300:
            sys.exit(f"{method} {target}: {response.read().decode()}")
        return json.load(response)

    def keys(self, path: str, **parameters: str) -> Iterator[Any]:
        """The keys of all pages of a list or a query."""
        cursor = ""
        while cursor is not None:
            page = self.ask("GET", f"{path}?{urlencode(parameters | {'limit': '1000', 'cursor': cursor})}")
            yield from page["keys"]
            cursor = page["next"]

    def bench(self, workload: str, bucket: str, options: str) -> "subprocess.Popen[bytes]":
        """Starts `starling bench` with JSON values."""
        arguments = f"{workload} --node http://127.0.0.1:{self.port} --bucket {bucket} {options}"
        command = [str(self.binary), "bench", *arguments.split(), "--json-values", "--json"]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

    def load(self, bucket: str, keys: int, value_bytes: int) -> None:
        """Stores so many keys."""
        options = f"--keys {keys} --value-bytes {value_bytes} --connections 8 --warm-up 0 --count 1"
        self.bench("read", bucket, options).communicate()

    def wait_for_index(self, bucket: str) -> None:
        """Declares the index again until it is ready."""
        patch = {"indexes": INDEXES}
        while self.ask("PATCH", f"/v1/buckets/{bucket}", patch)["index_states"]["by-term"] != "ready":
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
            cluster.wait_for_index(kind)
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
        cluster.wait_for_index(f"{kind}-indexed")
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
        cluster.wait_for_index(f"keys-{keys}")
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


def main() -> None:
    """Runs the chosen parts."""
    parts = {part.__name__: part for part in (build, writes, queries)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path, help="a release build")
    parser.add_argument("--only", choices=parts, help="one part")
    parser.add_argument("--base-port", type=int, default=18070)
    arguments = parser.parse_args()
    for name in [arguments.only] if arguments.only else parts:
        with tempfile.TemporaryDirectory() as folder:
            cluster = Cluster(arguments.binary.resolve(), f"{folder}/cluster", arguments.base_port)
            try:
                cluster.script("up", "3")
                parts[name](cluster)
            finally:
                cluster.script("down")


if __name__ == "__main__":
    main()
