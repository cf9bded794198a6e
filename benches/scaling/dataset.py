"""A data set on three stopped nodes, which is loaded once and copied for each measurement."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .cluster import Cluster, StepError, name
from .usage import report

NODES = 1, 2, 3
BUCKETS = "first", "second"
VALUE_BYTES = 200
# A node that uses less than this share of a core has finished its compactions.
RESTING = 0.1


def bench(cluster: Cluster, generator: Path, workload: str, bucket: str, *options: str) -> dict[str, Any]:
    """Runs `starling bench` on all nodes, and returns its results."""
    usual = {"node": ",".join(map(cluster.url, cluster.running)), "value-bytes": VALUE_BYTES}
    given = {option.split("=")[0] for option in options}
    defaults = [f"--{option}={value}" for option, value in usual.items() if f"--{option}" not in given]
    ended = subprocess.run(
        [generator, "bench", workload, "--json", f"--bucket={bucket}", *defaults, *options],
        env=cluster.environment,
        capture_output=True,
        text=True,
    )
    if ended.returncode != 0:
        raise StepError(f"starling bench {workload}: {ended.stderr.strip()[-400:]}")
    return dict(json.loads(ended.stdout))


def fill(cluster: Cluster, generator: Path, bucket: str, keys: int) -> None:
    # A workload that reads stores its keys first, in batches.
    options = f"--keys={keys}", "--connections=8", "--warm-up=0", "--count=1"
    bench(cluster, generator, "read", bucket, *options)


def rest(cluster: Cluster) -> None:
    def is_resting() -> bool:
        before = cluster.cpu_seconds()
        time.sleep(3)
        return cluster.cpu_seconds() - before < 3 * RESTING * len(cluster.running)

    cluster.wait("the nodes rest", is_resting)


def bytes_in(folder: Path) -> int:
    sizes = []
    for file in folder.rglob("*"):
        # A running node deletes files at any time.
        with contextlib.suppress(FileNotFoundError):
            sizes.append(file.stat().st_size)
    return sum(sizes)


def link_or_copy(source: str, target: str) -> None:
    # RocksDB never changes a data file, but it appends to all other files.
    (os.link if source.endswith(".sst") else shutil.copy2)(source, target)


@dataclass
class DataSet:
    folder: Path

    @property
    def keys(self) -> int:
        """The keys of all buckets together."""
        try:
            return int((self.folder / "keys").read_text())
        except FileNotFoundError:
            raise StepError(f"{self.folder} has no data set; make one with the step `load`") from None

    @property
    def keys_of_a_bucket(self) -> int:
        return self.keys // len(BUCKETS)

    def load(self, cluster: Cluster, generator: Path, keys: int) -> None:
        if self.folder.exists():
            raise StepError(f"{self.folder} exists; delete it, or name another folder")
        # One node takes writes several times as fast as three nodes on the same machine.
        cluster.form(1)
        began = time.monotonic()
        for bucket in BUCKETS:
            fill(cluster, generator, bucket, keys // len(BUCKETS))
        others = cluster.start_candidates(len(NODES) - 1)
        cluster.wait_until_listed(others)
        cluster.apply(*cluster.join_arguments(others))
        seconds = time.monotonic() - began
        rest(cluster)
        self.folder.mkdir(parents=True)
        for node in NODES:
            cluster.stop(node, signal.SIGTERM)
        for node in NODES:
            shutil.move(cluster.data(node), self.folder)
        (self.folder / "keys").write_text(f"{keys}\n")
        report("load", keys=keys, seconds=seconds, bytes_of_a_node=bytes_in(self.folder / name(1)))

    def start_copy(self, cluster: Cluster) -> None:
        for node in NODES:
            shutil.copytree(self.folder / name(node), cluster.data(node), copy_function=link_or_copy)
        cluster.start_founders(len(NODES))
        # An older release may have loaded the data set.
        cluster.command("cluster", "wait", "--timeout=1h")
        if cluster.view()["upgrade"]:
            cluster.command("cluster", "upgrade", "--finish")
