"""The steps of `scale.py buckets`."""

import argparse
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from chaos.calls import call

from . import probe
from .cluster import Cluster, StepError, name
from .usage import Usage, false_downs, measure_idle, measured, report, timed

type Properties = dict[str, object]

TTL: Properties = {"ttl": "1d"}
QUOTA: Properties = {"limits": {"stored_bytes": 1 << 30}}
CHANGES: Properties = {"changes": True}
INDEX: Properties = {"indexes": {"by-term": {"fields": ["/term"]}}}
# The buckets of a kind take its sets of properties by turns.
KINDS: dict[str, list[Properties]] = {
    "mix": [TTL, QUOTA, CHANGES, INDEX, TTL | QUOTA | CHANGES | INDEX],
    "ttl": [TTL],
    "quota": [QUOTA],
    "changes": [CHANGES],
    "index": [INDEX],
    "exact": [{"exact": True}],
}
SAMPLE_BUCKETS = 50
AFTERMATH_SECONDS = 1
SECONDS_AFTER_RESTART = 5


@dataclass
class Cost:
    """The cost of one more bucket, above that of idling."""

    cpu_ms: float
    peer_bytes: float


def bucket_name(index: int) -> str:
    return f"tenant-{index:05}"


def ratio(cost: float, base: float) -> float | None:
    """Returns None if the noise of idling has swallowed the base."""
    return cost / base if base > 0 else None


class Steps:
    def __init__(self, cluster: Cluster, arguments: argparse.Namespace) -> None:
        self.cluster = cluster
        self.turns = KINDS[arguments.kind]
        self.keys: int = arguments.keys
        self.idle_seconds: float = arguments.idle_seconds
        self.pause_seconds: float = arguments.pause
        self.buckets = 0
        self.filled_buckets = 0

    def create_bucket(self) -> None:
        properties = self.turns[self.buckets % len(self.turns)]
        self.cluster.ask("PATCH", f"/v1/buckets/{bucket_name(self.buckets)}", properties)
        self.buckets += 1

    def create_tokens(self, count: int) -> None:
        """Stops at the cluster's limit."""
        secret = (self.cluster.data(1) / "admin-token").read_text().strip()
        headers = {"Authorization": f"Bearer {secret}"}
        began, created, refusal = time.monotonic(), 0, None
        while created < count and refusal is None:
            bucket = bucket_name(created)
            token = {"name": bucket, "rights": ["read", "write"], "buckets": [bucket]}
            port, seconds = self.cluster.http_port(1), self.cluster.timeout
            response = call(port, "POST", "/v1/tokens", token, headers, seconds)
            if 200 <= response.status < 300:
                created += 1
            elif 400 <= response.status < 500 and created > 0:
                refusal = response.json()
            else:
                raise StepError(f"POST /v1/tokens: {response} {response.text[:300]}")
        report("tokens", tokens=created, seconds=time.monotonic() - began, refusal=refusal)

    def grow_to(self, count: int) -> None:
        began = time.monotonic()
        while self.buckets < count:
            self.create_bucket()
        for index in range(self.filled_buckets, self.buckets):
            self.cluster.put_keys(bucket_name(index), self.keys)
        self.filled_buckets = self.buckets
        report("created", buckets=self.buckets, keys_each=self.keys, seconds=time.monotonic() - began)

    def idle(self) -> Usage:
        usage = measure_idle(self.cluster, self.idle_seconds)
        report(
            "idle",
            buckets=self.buckets,
            core_percent_each=usage.core_percent_each(),
            memory_mib_each=self.cluster.memory_mib(),
            machine_busy=usage.machine_busy,
        )
        return usage

    def cost_of_a_bucket(self, idle: Usage, when_empty: Cost | None = None) -> Cost:
        before, waited = self.buckets, 0.0
        with measured(self.cluster) as usage:
            for _ in range(SAMPLE_BUCKETS):
                began = time.monotonic()
                self.create_bucket()
                waited += time.monotonic() - began
                time.sleep(self.pause_seconds)
            time.sleep(AFTERMATH_SECONDS)
        cost = Cost(
            cpu_ms=1000 * usage.cpu_seconds_above(idle) / SAMPLE_BUCKETS,
            peer_bytes=usage.peer_bytes_above(idle) / SAMPLE_BUCKETS,
        )
        base = when_empty or cost
        report(
            "one more bucket",
            buckets=before,
            response_ms=1000 * waited / SAMPLE_BUCKETS,
            cpu_ms=cost.cpu_ms,
            cpu_ratio=ratio(cost.cpu_ms, base.cpu_ms),
            peer_bytes=round(cost.peer_bytes),
            bytes_ratio=ratio(cost.peer_bytes, base.peer_bytes),
            machine_busy=usage.machine_busy,
        )
        return cost

    @contextmanager
    def probed(self, work: str, **figures: object) -> Iterator[None]:
        """Reports the time of a block, and the longest wait of a GET during and just after it."""
        usage = Usage()
        with probe.Probe(self.cluster) as gets:
            with timed(self.cluster, usage):
                yield
            time.sleep(AFTERMATH_SECONDS)
        figures |= {"seconds": usage.seconds, **gets.figures(), "machine_busy": usage.machine_busy}
        report(f"during {work}", buckets=self.buckets, **figures)

    def probe_requests(self) -> None:
        with self.probed("idleness"):
            time.sleep(self.idle_seconds)
        with self.probed("one more bucket"):
            self.create_bucket()
        with self.probed("cluster status"):
            self.cluster.command("cluster", "status")
        for path in "/v1/buckets", "/v1/buckets?all=true", "/metrics":
            with self.probed(f"GET {path}"):
                self.cluster.ask("GET", path)

    def probe_restart(self) -> None:
        self.cluster.stop(1, signal.SIGTERM)
        began = time.monotonic()
        self.cluster.start(1)
        self.cluster.wait_until_ready([1])
        with self.probed("the first seconds after a restart", seconds_until_ready=time.monotonic() - began):
            time.sleep(SECONDS_AFTER_RESTART - AFTERMATH_SECONDS)
        self.cluster.command("cluster", "wait", name(1))

    def probe_join(self) -> int:
        """Returns the new node."""
        [node] = self.cluster.start_candidates(1)
        self.cluster.wait_until_listed([node])
        with self.probed("a join"):
            self.cluster.apply(*self.cluster.join_arguments([node]))
        return node


def run(cluster: Cluster, arguments: argparse.Namespace) -> None:
    cluster.form(3)
    cluster.put_keys(probe.BUCKET, 1)
    steps = Steps(cluster, arguments)
    when_empty = steps.cost_of_a_bucket(steps.idle())
    steps.create_tokens(arguments.tokens)
    counts = sorted(set(arguments.counts))
    for count in counts:
        steps.grow_to(count)
        steps.cost_of_a_bucket(steps.idle(), when_empty)
        steps.probe_requests()
        steps.probe_restart()
        fourth = steps.probe_join()
        if count != counts[-1]:
            cluster.apply(*cluster.begin_leaving([fourth]))
            cluster.stop(fourth)
    report("end", false_downs=false_downs(cluster))
