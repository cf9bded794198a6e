"""Measures the resources that a cluster uses during some work, and prints results."""

import json
import math
import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from itertools import zip_longest
from pathlib import Path

from chaos.lab import number

from .cluster import Cluster, StepError, name

CALLS = re.compile(r'^starling_replica_calls_total\{.*message="([^"]*)".*\} (\S+)$', re.MULTILINE)
SENT_BYTES = re.compile(r"^starling_peer_sent_bytes_total\S* (\S+)$", re.MULTILINE)
# The news that a node was down may still spread for this long after its restart.
LATE_NEWS_SECONDS = 10


def report(what: str, **figures: object) -> None:
    short = {key: float(f"{it:.4g}") if isinstance(it, float) else it for key, it in figures.items()}
    print(json.dumps({"what": what, **short}), flush=True)


@dataclass
class Traffic:
    """The counters in one node's metrics."""

    calls: Counter[str] = field(default_factory=Counter)
    sent_bytes: int = 0


def scrape(cluster: Cluster) -> dict[int, Traffic]:
    """Reads the counters by process id, because they begin at 0 after a restart."""
    traffic = {}
    for node, process in cluster.running.items():
        response = cluster.call(node, "GET", "/metrics")
        if response.status == 0:
            raise StepError(f"{name(node)} does not respond to GET /metrics")
        counters = traffic[process.pid] = Traffic()
        counters.sent_bytes = sum(int(float(count)) for count in SENT_BYTES.findall(response.text))
        for message, count in CALLS.findall(response.text):
            counters.calls[message] += int(float(count))
    return traffic


def loopback_bytes() -> int:
    lines = map(str.strip, Path("/proc/net/dev").read_text().splitlines())
    return next(int(line.removeprefix("lo:").split()[0]) for line in lines if line.startswith("lo:"))


def machine_ticks() -> tuple[int, int]:
    """The ticks of all processors, and the idle ones among them."""
    ticks = [int(count) for count in Path("/proc/stat").read_text().split()[1:9]]
    return sum(ticks), ticks[3] + ticks[4]


def declared_down(cluster: Cluster) -> Iterator[tuple[float, int]]:
    """Yields the time and the peer of each log line that declares a peer down."""
    for observer in range(1, cluster.last_node + 1):
        with cluster.log(observer).open(errors="replace") as log:
            for line in log:
                if '"a peer changed"' in line and '"state":"down"' in line and line.endswith("}\n"):
                    entry = json.loads(line)
                    yield datetime.fromisoformat(entry["timestamp"]).timestamp(), number(entry["peer"])


def false_downs(cluster: Cluster, since: float = 0) -> int:
    def was_away(node: int, moment: float) -> bool:
        # Peers may see a node down as it leaves, although its process still runs.
        if moment >= cluster.leaving_since.get(node, math.inf):
            return True
        outages = zip_longest(cluster.stops.get(node, []), cluster.restarts.get(node, []), fillvalue=math.inf)
        return any(stop <= moment <= restart + LATE_NEWS_SECONDS for stop, restart in outages)

    return sum(moment >= since and not was_away(peer, moment) for moment, peer in declared_down(cluster))


@dataclass
class Usage:
    nodes: int = 0
    seconds: float = 0
    cpu_seconds: float = 0
    loopback_bytes: int = 0
    machine_busy: float = 0
    false_downs: int = 0
    peer_bytes: int = 0
    calls: Counter[str] = field(default_factory=Counter)
    # The time that `peer_bytes` and `calls` cover. It includes one round of scrapes.
    counted_seconds: float = 0

    def core_percent_each(self) -> float:
        return 100 * self.cpu_seconds / self.seconds / self.nodes

    def cpu_seconds_above(self, idle: Usage) -> float:
        return self.cpu_seconds - idle.core_percent_each() / 100 * self.nodes * self.seconds

    def peer_bytes_above(self, idle: Usage) -> float:
        return self.peer_bytes - idle.peer_bytes / idle.counted_seconds * self.counted_seconds

    def figures(self) -> dict[str, object]:
        return {
            "nodes": self.nodes,
            "seconds": self.seconds,
            "cpu_seconds": self.cpu_seconds,
            "loopback_bytes": self.loopback_bytes,
            "peer_bytes": self.peer_bytes,
            "false_downs": self.false_downs,
            "machine_busy": self.machine_busy,
            "all_calls": self.calls.total(),
            "calls": dict(self.calls.most_common()),
        }


@contextmanager
def timed(cluster: Cluster, usage: Usage) -> Iterator[None]:
    ticks, idle_ticks = machine_ticks()
    began, cpu_seconds, sent = time.monotonic(), cluster.cpu_seconds(), loopback_bytes()
    yield
    usage.seconds = time.monotonic() - began
    usage.cpu_seconds = cluster.cpu_seconds() - cpu_seconds
    usage.loopback_bytes = loopback_bytes() - sent
    ticks_after, idle_ticks_after = machine_ticks()
    usage.machine_busy = 1 - (idle_ticks_after - idle_ticks) / max(1, ticks_after - ticks)


@contextmanager
def measured(cluster: Cluster) -> Iterator[Usage]:
    """Yields a `Usage` that is filled in after the block. Metrics are scraped outside the timed window."""
    usage, first_scrape = Usage(), time.monotonic()
    before = scrape(cluster)
    began = time.time()
    with timed(cluster, usage):
        yield usage
    cluster.check_processes()
    usage.nodes, usage.counted_seconds = len(cluster.running), time.monotonic() - first_scrape
    for pid, after in scrape(cluster).items():
        earlier = before.get(pid, Traffic())
        usage.calls += after.calls - earlier.calls
        usage.peer_bytes += after.sent_bytes - earlier.sent_bytes
    usage.false_downs = false_downs(cluster, began)


def measure_idle(cluster: Cluster, seconds: float) -> Usage:
    # Let the work of the last step end first.
    time.sleep(seconds / 3)
    with measured(cluster) as usage:
        time.sleep(seconds)
    return usage
