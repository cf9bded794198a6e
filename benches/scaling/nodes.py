"""The steps of `scale.py nodes`."""

import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from .cluster import Cluster, members, name
from .usage import Usage, measure_idle, measured, report

STEPS = "idle", "bucket", "status", "restart", "replace", "add", "add-eight", "auto-join", "drop"


class Steps:
    """Each name in `STEPS` is a method."""

    def __init__(self, cluster: Cluster, idle_seconds: float) -> None:
        self.cluster, self.idle_seconds = cluster, idle_seconds
        self.idle_usage: Usage | None = None

    @contextmanager
    def reported(self, what: str) -> Iterator[dict[str, object]]:
        """Measures a block, which may add its own figures."""
        figures: dict[str, object] = {}
        with measured(self.cluster) as usage:
            yield figures
        if self.idle_usage:
            figures["cpu_seconds_above_idle"] = usage.cpu_seconds_above(self.idle_usage)
        report(what, **figures, **usage.figures())

    def listed_candidates(self, count: int) -> list[int]:
        candidates = self.cluster.start_candidates(count)
        self.cluster.wait_until_listed(candidates)
        return candidates

    def idle(self) -> None:
        usage = self.idle_usage = measure_idle(self.cluster, self.idle_seconds)
        report(
            "idle",
            core_percent_each=usage.core_percent_each(),
            bytes_a_second_each=usage.loopback_bytes / usage.seconds / usage.nodes,
            memory_mib_each=self.cluster.memory_mib(),
            **usage.figures(),
        )

    def bucket(self) -> None:
        with self.reported("bucket") as figures:
            began = time.monotonic()
            self.cluster.ask("PATCH", f"/v1/buckets/changed-{time.time_ns()}", {"w": "all"})
            figures["response_seconds"] = time.monotonic() - began
            # Some nodes adopt the change after the response.
            time.sleep(1)

    def status(self) -> None:
        # A node caches the status for a second.
        time.sleep(1.1)
        with self.reported("status"):
            self.cluster.command("cluster", "status")

    def restart(self) -> None:
        cluster, node = self.cluster, max(self.cluster.running)
        with self.reported("restart") as figures:
            cluster.command("cluster", "wait", name(node))
            stopped = time.monotonic()
            cluster.stop(node, signal.SIGTERM)
            cluster.start(node)
            cluster.wait_until_ready([node])
            figures["away_seconds"] = time.monotonic() - stopped
            cluster.command("cluster", "wait", name(node))

    def replace(self) -> None:
        cluster, dead = self.cluster, max(self.cluster.running)
        cluster.stop(dead)

        def is_down() -> bool:
            nodes = cluster.view().get("nodes", [])
            return any(node["id"] == name(dead) and node["state"] == "down" for node in nodes)

        cluster.wait(f"{name(dead)} is declared down", is_down, 0.5)
        [new] = self.listed_candidates(1)
        with self.reported("replace"):
            cluster.apply("--replace", f"{name(dead)}={name(new)}", "--dead", name(dead))

    def add(self, count: int = 1, what: str = "add") -> None:
        candidates = self.listed_candidates(count)
        with self.reported(what):
            self.cluster.apply(*self.cluster.join_arguments(candidates))

    def add_eight(self) -> None:
        self.add(8, "add-eight")

    def auto_join(self) -> None:
        cluster = self.cluster

        def layout_version() -> int:
            return int(cluster.ask("GET", "/v1/cluster/ring").json()["layout_version"])

        def have_joined() -> bool:
            view = cluster.view()
            return bool(view) and not view["transition"] and members(view) == cluster.running.keys()

        before = layout_version()
        with self.reported("auto-join") as figures:
            # A status request calls all nodes, so poll the new nodes for as long as possible.
            cluster.wait_until_ready(cluster.start_candidates(4, auto_join=True))
            cluster.wait("the new nodes are members", have_joined, 0.5)
            figures["transitions"] = layout_version() - before

    def drop(self) -> None:
        self.cluster.put_keys("dropped", 10)
        with self.reported("drop"):
            self.cluster.command("bucket", "drop", "dropped", "--yes")


def run(cluster: Cluster, size: int, chosen: Sequence[str], idle_seconds: float) -> None:
    steps = Steps(cluster, idle_seconds)
    with steps.reported("form"):
        cluster.form(size)
    for step in chosen:
        getattr(steps, step.replace("-", "_"))()
