#!/usr/bin/env python3
"""Compares what requests cost two clusters in processor time.

The clusters differ in their binaries, in TLS, or in the audit log.

Both clusters have three nodes. They get the same load at the same time, because a machine's speed varies from
second to second. Requests go through one node, on keep-alive connections. The measured time covers all node
processes. The nodes share one processor, and the load generator has another. A difference of a few percent
shows only over several starts.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median

sys.path.append(str(Path(__file__).resolve().parents[1] / "scripts"))

from chaos.nodes import ClusterScript

NODES = 3
KEYS = 10_000
# Nodes count as idle below this share of one processor.
IDLE_SHARE = 0.15
# The workloads of `starling bench`, and their HTTP methods.
WORKLOADS = {"write": "PUT", "read": "GET"}


@dataclass
class Cluster:
    """Three nodes of one binary."""

    name: str
    binary: Path
    folder: Path
    base_port: int
    is_secure: bool = False
    is_audited: bool = False

    def script(self, *arguments: str) -> None:
        """Runs scripts/cluster.sh for this cluster."""
        script = ClusterScript(self.folder, self.base_port, CLUSTER_BINARY=str(self.binary))
        if self.is_audited:
            script.environment["STARLING_AUDIT_FILE"] = f"{self.folder}.audit.log"
        script.run(*arguments)

    def start(self) -> None:
        """Starts the nodes."""
        self.script("up", str(NODES), *(["--secure"] if self.is_secure else []))

    def threads(self) -> Iterator[Path]:
        """The folders of the nodes' threads."""
        for i in range(1, NODES + 1):
            pid = (self.folder / f"node-{i}/pid").read_text().strip()
            yield from Path(f"/proc/{pid}/task").iterdir()

    def seconds(self) -> float:
        """The processor time that the nodes' threads have taken."""
        nanoseconds = 0
        for thread in self.threads():
            # To the nanosecond. The times in /proc/PID/stat are sampled.
            with suppress(FileNotFoundError):
                nanoseconds += int((thread / "schedstat").read_text().split()[0])
        return nanoseconds / 1e9

    def cost(self, generator: Path, workload: str, count: int) -> float:
        """Microseconds that the nodes take for a request."""
        scheme = "https" if self.is_secure else "http"
        command: list[str | Path] = [generator, "bench", workload, "--json", "--warm-up", "0", "--no-load"]
        command += ["--node", f"{scheme}://127.0.0.1:{self.base_port}", "--keys", str(KEYS)]
        command += ["--connections", "16", "--count", str(count)]
        if self.is_secure:
            token = self.folder / "node-1/data/admin-token"
            command += ["--ca", self.folder / "certs/authority.pem", "--token-file", token]
        before = self.seconds()
        report = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
        if report["errors"]:
            raise SystemExit(f"requests to {self.name} failed: {report['errors']}")
        return (self.seconds() - before) * 1e6 / int(report["total"]["count"])


@contextmanager
def apart(clusters: list[Cluster]) -> Iterator[None]:
    """Pins all nodes to one processor, and this script and its children to another.

    Otherwise the scheduler's initial placement changes a request's cost by up to a half.
    """
    usable = os.sched_getaffinity(0)
    for cluster in clusters:
        for thread in cluster.threads():
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), {min(usable)})
    os.sched_setaffinity(0, {max(usable)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, usable)


def settle(clusters: list[Cluster]) -> None:
    """Waits until the nodes have nothing left to do from earlier requests."""
    before = sum(cluster.seconds() for cluster in clusters)
    while True:
        time.sleep(1)
        now = sum(cluster.seconds() for cluster in clusters)
        if now - before < IDLE_SHARE * len(clusters):
            return
        before = now


def compare(one: Cluster, other: Cluster, generator: Path, rounds: int, count: int) -> dict[str, float]:
    """Prints each workload's cost in both clusters. Returns the relative overhead of `other`."""
    print(f"{'µs of the processor':20} {one.name:>12} {other.name:>12} {'more':>8}")
    more = {}
    for workload, name in WORKLOADS.items():
        costs: dict[str, list[float]] = {one.name: [], other.name: []}
        # The first round fills the keys, buffers and caches.
        for _ in range(rounds + 1):
            settle([one, other])
            with ThreadPoolExecutor() as pool:
                runs = [
                    (cluster, pool.submit(cluster.cost, generator, workload, count))
                    for cluster in (one, other)
                ]
            for cluster, run in runs:
                costs[cluster.name].append(run.result())
        before, after = (costs[cluster.name][1:] for cluster in (one, other))
        more[name] = median(b / a for a, b in zip(before, after, strict=True)) - 1
        print(f"{name:20} {median(before):12.1f} {median(after):12.1f} {100 * more[name]:+7.1f}%", flush=True)
    return more


def compare_fresh(options: argparse.Namespace) -> dict[str, float]:
    """Starts both clusters, compares them, and stops them."""
    binary, port = options.binary.resolve(), options.base_port
    with tempfile.TemporaryDirectory() as folder:
        place = Path(folder)
        if options.before:
            one = Cluster("before", options.before.resolve(), place / "one", port)
            other = Cluster("after", binary, place / "other", port + 60)
        elif options.audit:
            one = Cluster("plain", binary, place / "one", port)
            other = Cluster("audited", binary, place / "other", port + 60, is_audited=True)
        else:
            one = Cluster("plain", binary, place / "one", port)
            other = Cluster("secure", binary, place / "other", port + 60, is_secure=True)
        try:
            one.start()
            other.start()
            with apart([one, other]):
                return compare(one, other, binary, options.rounds, options.count)
        finally:
            one.script("down")
            other.script("down")


def main() -> None:
    """Repeats the comparison, and prints a summary over all starts."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary", type=Path, help="a binary of starling; it sends the requests too")
    parser.add_argument("--before", type=Path, help="compare with this binary, and not with TLS and tokens")
    parser.add_argument("--audit", action="store_true", help="compare without and with the audit log")
    parser.add_argument("--starts", type=int, default=1, help="how often both clusters are started (1)")
    parser.add_argument("--rounds", type=int, default=5, help="how often each is measured after a start (5)")
    parser.add_argument("--count", type=int, default=100_000, help="requests of a round (100000)")
    parser.add_argument("--base-port", type=int, default=17_970, help="the first of 120 ports (17970)")
    options = parser.parse_args()
    if min(options.starts, options.rounds, options.count) < 1:
        parser.error("--starts, --rounds and --count have to be 1 or more")
    starts = [compare_fresh(options) for _ in range(options.starts)]
    if options.starts > 1:
        for name in WORKLOADS.values():
            shares = sorted(100 * start[name] for start in starts)
            print(f"{name}: {median(shares):+.1f}% in the median of {len(shares)} starts", end=" ")
            print(f"({shares[0]:+.1f} to {shares[-1]:+.1f}%)")


if __name__ == "__main__":
    main()
