#!/usr/bin/env python3
"""Writes ever new keys with a ttl of 10 s through the Python client, and prints a node's disk space.

level       gc_grace is 30 s
small_disk  default settings, and room for five minutes of writes. Run it under `unshare -rm`, for its tmpfs

The Python client has to be installed.
"""

import argparse
import os
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from pathlib import Path

from local_cluster import Cluster, parser_of_parts, started

NODES = 3
THREADS = 8
MIB = 1 << 20
MIN_FREE_BYTES = 256 * MIB


def used_mib(cluster: Cluster) -> int:
    total = 0
    for file in Path(cluster.folder).rglob("*"):
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return total // NODES // MIB


def write(cluster: Cluster, arguments: argparse.Namespace) -> None:
    starling = import_module("starling")
    each_minute = 60 * arguments.mib_per_second * MIB // arguments.value_bytes
    begun = time.monotonic()
    with starling.Client([f"http://127.0.0.1:{cluster.port + 10 * node}" for node in range(NODES)]) as client:
        cache = client.bytes("cache")
        cache.configure(resolve="lww")

        def put(number: int) -> str:
            time.sleep(max(0, begun + 60 * number / each_minute - time.monotonic()))
            try:
                cache.put(f"page-{number}", os.urandom(arguments.value_bytes), ttl="10s")
            except starling.Error as error:
                return type(error).__name__
            return "written"

        with ThreadPoolExecutor(THREADS) as threads:
            for minute in range(arguments.minutes):
                outcomes = Counter(threads.map(put, range(minute * each_minute, (minute + 1) * each_minute)))
                seconds = time.monotonic() - begun
                print(f"{seconds:4.0f} s {used_mib(cluster):6} MiB  {dict(outcomes)}", flush=True)


@contextmanager
def small_disk(arguments: argparse.Namespace) -> Iterator[None]:
    """Puts all temporary folders on one small disk, which the nodes share."""
    size = NODES * 300 * arguments.mib_per_second * MIB + MIN_FREE_BYTES
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", folder], check=True)
        tempfile.tempdir = folder
        try:
            yield
        finally:
            tempfile.tempdir = None
            subprocess.run(["umount", folder], check=True)


def main() -> None:
    parts = ["level", "small_disk"]
    parser = parser_of_parts(__doc__, parts)
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--mib-per-second", type=int, default=4)
    parser.add_argument("--minutes", type=int, default=10)
    arguments = parser.parse_args()
    short_grace = {"STARLING_GC_GRACE": "30s", "STARLING_ALLOW_SHORT_GC_GRACE": "true"}
    for part in [arguments.only] if arguments.only else parts:
        print(f"{part}: {arguments.mib_per_second * 60} MiB a minute, {arguments.value_bytes} bytes a value")
        with ExitStack() as stack:
            if part == "level":
                os.environ.update(short_grace)
            else:
                for name in short_grace:
                    os.environ.pop(name, None)
                stack.enter_context(small_disk(arguments))
            write(stack.enter_context(started(arguments)), arguments)


if __name__ == "__main__":
    main()
