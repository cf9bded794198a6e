#!/usr/bin/env python3
"""Measures the history of one bucket in a folder: its delay, and the time and memory of each command.

Prints a JSON line for each result.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from scaling.cluster import Cluster, StepError, add_cluster_options, empty_cluster, positive
from scaling.dataset import bench, bytes_in, fill
from scaling.usage import report

BUCKET = "followed"
UNDONE_KEYS = 500


class History:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.target = cluster, cluster.folder / "target"
        self.target.mkdir()

    @contextmanager
    def running(self, command: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
        """Starts a command. After the block, waits for its end, and reports its time and memory."""
        cluster, began = self.cluster, time.monotonic()
        variables = {"STARLING_NODE": cluster.url(1), "XDG_CACHE_HOME": str(cluster.folder)}
        words = [str(cluster.binary), "backup", command, str(self.target), *options]
        with subprocess.Popen(words, env=cluster.environment | variables, stdout=sys.stderr) as process:
            try:
                yield process
                _, status, usage = os.wait4(process.pid, 0)
            finally:
                process.kill()
        if status != 0:
            raise StepError(f"starling backup {command} has failed")
        report(command, options=options, seconds=time.monotonic() - began, peak_mib=usage.ru_maxrss // 1024)

    def run(self, command: str, *options: str) -> None:
        with self.running(command, *options):
            pass

    def latest(self) -> datetime:
        listed = subprocess.check_output([self.cluster.binary, "backup", "list", self.target, "--json"])
        latest = json.loads(listed).get("histories", [{}])[0].get("latest")
        return datetime.fromisoformat(latest or "1970-01-01T00:00:00Z")

    def next_moment(self) -> str:
        now = datetime.now(UTC)
        self.cluster.wait("the history has a later moment", lambda: self.latest() > now, 0.5)
        return self.latest().isoformat()

    def files(self) -> list[Path]:
        return sorted(self.target.glob("history/*/bucket-*/*"))


def measure_delay(history: History, keys: int) -> None:
    cluster, files, ages = history.cluster, len(history.files()), []
    options = f"--keys={keys}", "--rate=2000", "--warm-up=0", "--duration=60"
    with ThreadPoolExecutor() as pool:
        load = pool.submit(bench, cluster, cluster.binary, "write", BUCKET, *options)
        while not load.done():
            ages.append(time.time() - history.latest().timestamp())
            time.sleep(0.25)
    writes = load.result()["operations"]["write"]["count"]
    report("delay", most_seconds=max(ages), files=len(history.files()) - files, writes=writes)


def measure(cluster: Cluster, nodes: int, keys: int) -> None:
    cluster.form(nodes)
    fill(cluster, cluster.binary, BUCKET, keys)
    cluster.put_keys(BUCKET, UNDONE_KEYS)
    cluster.command("bucket", "set", BUCKET, "--changes=true")
    history, began = History(cluster), time.monotonic()
    with history.running("follow") as follower:
        history.next_moment()
        report("first copy", seconds=time.monotonic() - began, bytes=bytes_in(history.target))
        measure_delay(history, keys)
        before = history.next_moment()
        bad_write = {"method": "PUT", "bucket": BUCKET, "json": {"term": None}}
        cluster.write_batch([{**bad_write, "key": f"k{key}"} for key in range(UNDONE_KEYS)])
        after = history.next_moment()
        follower.terminate()
    history.run("undo", BUCKET, f"--from={before}", f"--to={after}", "--yes")
    history.run("history", BUCKET, "k0")
    history.run("verify")
    history.run("restore", f"--at={before}", f"--bucket={BUCKET}", "--as=restored", "--keep-properties")
    first = history.files()[0]
    with history.running("follow", "--keep=1s") as follower:
        cluster.wait("a new copy has replaced the first one", lambda: not first.exists())
        follower.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="a release build")
    parser.add_argument("--nodes", type=positive, default=3, help="the number of nodes (%(default)s)")
    parser.add_argument(
        "--keys", type=positive, default=1_000_000, help="the keys of the bucket (%(default)s)"
    )
    add_cluster_options(parser)
    parser.set_defaults(timeout=1800)
    arguments = parser.parse_args()
    try:
        with empty_cluster(arguments) as cluster:
            measure(cluster, arguments.nodes, arguments.keys)
    except StepError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
