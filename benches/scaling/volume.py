"""The measurements of large.py."""

import base64
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from .cluster import Cluster, StepError, name
from .dataset import BUCKETS, NODES, DataSet, bench, bytes_in, fill, rest
from .usage import Usage, report, timed
from .verifying import verifying, wait_until_begun

SMALL_KEYS = 10_000
REPAIRED_KEYS = 1_000
EXACT_KEYS, EXACT_VALUE_BYTES = 1_250_000, 4_000


@dataclass
class Run:
    cluster: Cluster
    data: DataSet
    generator: Path

    def begin(self) -> Cluster:
        """Starts a copy of the data set, and waits until its nodes are idle."""
        self.data.start_copy(self.cluster)
        self.cluster.command("cluster", "wait", "--timeout=1h")
        rest(self.cluster)
        return self.cluster

    def total(self, metric: str) -> float:
        pattern = re.compile(rf"^{metric}(?:\{{.*\}})? (\S+)$", re.MULTILINE)
        texts = [self.cluster.call(node, "GET", "/metrics").text for node in self.cluster.running]
        return sum(float(value) for text in texts for value in pattern.findall(text))

    def peak_mib(self) -> float:
        """The most resident memory that any running node has had."""
        states = [Path(f"/proc/{it.pid}/status").read_text() for it in self.cluster.running.values()]
        return max(int(state.split("VmHWM:")[1].split()[0]) for state in states) / 1024

    def measure(self, work: Callable[[], object]) -> dict[str, float]:
        with timed(self.cluster, usage := Usage()):
            work()
        return {"seconds": usage.seconds, "cpu_seconds": usage.cpu_seconds, "peak_mib": self.peak_mib()}

    def join(self) -> int:
        [node] = self.cluster.start_candidates(1)
        self.cluster.wait_until_listed([node])
        self.cluster.apply(*self.cluster.join_arguments([node]))
        return node

    def rebuild(self, node: int) -> None:
        self.cluster.stop(node)
        shutil.rmtree(self.cluster.data(node))
        self.cluster.start(node, "--rebuild")
        self.cluster.wait("the rebuild begins", lambda: bool(self.cluster.view().get("transition")))
        self.cluster.wait("the rebuild ends", lambda: not self.cluster.view().get("transition", True), 0.25)


def start(run: Run) -> None:
    cluster = run.begin()
    for how in signal.SIGTERM, signal.SIGKILL:
        bench(cluster, run.generator, "batch", "recent", "--connections=4", "--warm-up=0", "--duration=5")
        stopping = time.monotonic()
        cluster.stop(3, how)
        began = time.monotonic()
        cluster.start(3)
        cluster.wait_until_ready([3])
        serves = time.monotonic() - began
        cluster.command("cluster", "wait", name(3), "--timeout=1h")
        compared = time.monotonic() - began
        report("start", after=how.name, stop=began - stopping, serves=serves, compared=compared)


def reads(run: Run) -> None:
    cluster = run.begin()
    fill(cluster, run.generator, "small", SMALL_KEYS)

    def rate(bucket: str, keys: int) -> float:
        options = f"--keys={keys}", "--no-load", "--duration=5", f"--seed={time.time_ns() % 10**6}"
        return float(bench(cluster, run.generator, "read", bucket, *options)["per_second"])

    for _ in range(3):
        small, large = rate("small", SMALL_KEYS), rate(BUCKETS[0], run.data.keys_of_a_bucket)
        report("reads", small=small, large=large, ratio=large / small, peak_mib=run.peak_mib())


def drop(run: Run) -> None:
    cluster = run.begin()
    before, began = bytes_in(cluster.data(1)), time.monotonic()
    report("drop", **run.measure(lambda: cluster.command("bucket", "drop", BUCKETS[0], "--yes")))
    cluster.command("cluster", "wait", "--timeout=1h")
    compared = time.monotonic() - began
    rest(cluster)
    left, rests = bytes_in(cluster.data(1)) / before, time.monotonic() - began
    report("space", compared=compared, rests=rests, left=left, peak_mib=run.peak_mib())


def report_copy(run: Run, what: str, node: int, figures: dict[str, float]) -> None:
    copied = bytes_in(run.cluster.data(node))
    report(what, mb_per_second=copied / 1e6 / figures["seconds"], bytes=copied, **figures)


def add(run: Run) -> None:
    run.begin()
    report_copy(run, "add", 4, run.measure(run.join))


def rebuild(run: Run) -> None:
    run.begin()
    report_copy(run, "rebuild", 3, run.measure(lambda: run.rebuild(3)))


def repair(run: Run) -> None:
    """Compares the traffic with that of a cluster that has only the repaired keys."""
    run.cluster.environment["STARLING_HINTS_MAX_BYTES"] = "0"
    cluster = run.begin()

    def bytes_of_a_repair() -> float:
        fill(cluster, run.generator, "repaired", REPAIRED_KEYS)
        cluster.stop(3, signal.SIGTERM)
        fill(cluster, run.generator, "repaired", REPAIRED_KEYS)
        before = run.total("starling_repair_moved_bytes_total")
        cluster.start(3)
        cluster.command("cluster", "wait", "--timeout=1h")
        return run.total("starling_repair_moved_bytes_total") - before

    large = bytes_of_a_repair()
    for node in NODES:
        cluster.stop(node)
        shutil.rmtree(cluster.data(node))
    cluster.last_node = 0
    cluster.form(len(NODES))
    small = bytes_of_a_repair()
    report("repair", small=small, large=large, ratio=large / small)


def restore(run: Run) -> None:
    cluster = run.begin()
    target = str(cluster.folder / "backups")
    report("backup", **run.measure(lambda: cluster.command("backup", "create", target)))
    bucket, keys = f"--bucket={BUCKETS[0]}", run.data.keys_of_a_bucket
    words = "backup", "restore", target, bucket, "--as=restored", f"--work-dir={cluster.folder}", "--yes"
    figures = run.measure(lambda: cluster.command(*words))
    report("restore", keys_per_second=keys / figures["seconds"], **figures)


def load_exact(cluster: Cluster) -> None:
    """Writes the keys of `starling bench`. Unlike that command, it retries after a stall."""

    def put(key: int) -> dict[str, str]:
        value = base64.b64encode(os.urandom(EXACT_VALUE_BYTES)).decode()
        return {"method": "PUT", "bucket": "exact", "key": f"key-{key:08}", "value": value}

    for first in range(0, EXACT_KEYS, 250):
        cluster.write_batch([put(key) for key in range(first, first + 250)])


def exact(run: Run) -> None:
    """Uses no data set: a member of a large exact bucket loses its disk, and catches up beside writes."""
    cluster = run.cluster
    cluster.form(len(NODES))
    cluster.command("bucket", "create", "exact", "--exact=true")
    size = f"--keys={EXACT_KEYS}", f"--value-bytes={EXACT_VALUE_BYTES}"
    report("exact-load", **run.measure(lambda: load_exact(cluster)))

    def leader() -> str:
        return str(cluster.ask("GET", "/v1/buckets/exact").json()["group"]["leader"])

    first, leaders = leader(), set()
    follower = next(node for node in NODES[1:] if name(node) != first)
    # The rebuilt node ends with this pool, whose thread starts it.
    with ThreadPoolExecutor() as pool:
        catching_up = pool.submit(run.measure, lambda: run.rebuild(follower))
        while not catching_up.done():
            load = "--no-load", "--rate=500", "--warm-up=0", "--duration=5", f"--node={cluster.url(1)}"
            result = bench(cluster, run.generator, "write", "exact", *size, *load)
            report("exact-writes", per_second=result["per_second"], errors=result["errors"])
            leaders.add(leader())
        report_copy(run, "exact", follower, catching_up.result())
    if leaders != {first}:
        raise StepError(f"the leader has changed from {first} to {leaders}")


def count_keys(cluster: Cluster, bucket: str) -> int:
    """Lists a bucket at the level `all`, which compares the records of all replicas."""
    words = [str(cluster.binary), "list", bucket, "--consistency=all", f"--node={cluster.url(1)}"]
    with subprocess.Popen(words, env=cluster.environment, stdout=subprocess.PIPE) as listing:
        return sum(1 for _ in listing.stdout or ())


def proof(run: Run) -> None:
    """Adds a node and rebuilds another one under `starling verify`. Then counts the keys of all replicas."""
    cluster = run.begin()
    with verifying(cluster, NODES[:2], rate=100, settle=600) as verify:
        wait_until_begun(cluster, verify)
        report_copy(run, "add", 4, run.measure(run.join))
        report_copy(run, "rebuild", 3, run.measure(lambda: run.rebuild(3)))
        verify.send_signal(signal.SIGINT)
        code = verify.wait()
    print((cluster.folder / "verify.log").read_text(errors="replace"), flush=True)
    if code != 0:
        raise StepError(f"verify has ended with {code}")
    repaired = run.total("starling_repaired_records_total")
    read_repairs = run.total("starling_read_repairs_total")
    cluster.command("cluster", "wait", "--timeout=1h")
    report("compared", repaired=run.total("starling_repaired_records_total") - repaired)
    for bucket in BUCKETS:
        if (listed := count_keys(cluster, bucket)) != run.data.keys_of_a_bucket:
            raise StepError(f"{bucket} has {listed} keys in place of {run.data.keys_of_a_bucket}")
    repaired = run.total("starling_read_repairs_total") - read_repairs
    report("proof", keys=run.data.keys, read_repairs=repaired, peak_mib=run.peak_mib())


STEPS = {step.__name__: step for step in (start, reads, drop, add, rebuild, repair, restore, exact, proof)}
