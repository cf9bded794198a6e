#!/usr/bin/env python3
"""Counts the instructions that three nodes together take for one request, with callgrind.

Requests are at quorum, with values of 1 KiB, and a batch has 100 keys. The client is not counted, and neither
is the work that the nodes also do while they are idle. Each figure is the least of several rounds, because
chance only adds work: a read that is slow asks one more replica.
"""

import argparse
import json
import math
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "scripts"))

from chaos.calls import call
from chaos.nodes import Process, founders_setting, reserve_ports, server_command, spawn

RECORDED = Path(__file__).resolve().parent / "instructions.json"
NODES = 3
KEYS = 5_000
# By how much a request may exceed its recorded count.
SLACK = 0.03
ROUNDS = 3
# A count that is too high gets this many more rounds before it fails the check.
FURTHER_ROUNDS = 5
IDLE_SECONDS = 2
READY_SECONDS = 300
# Nodes under callgrind are many times slower, and must not declare each other dead. A flush or a repair would
# distort a random round.
SETTINGS = {
    "repair.interval": "1h",
    "membership.probe_period": "5s",
    "membership.probe_timeout": "2s",
    "membership.suspicion": "60s",
    "storage.memtable_bytes": "512MiB",
}


@dataclass(frozen=True)
class Load:
    """One round of a kind of request."""

    workload: str
    requests: int
    connections: int


LOADS = {
    "GET": Load("read", 2_000, 16),
    "PUT": Load("write", 1_000, 16),
    "batch of reads": Load("batch-read", 60, 1),
    "batch of writes": Load("batch", 20, 1),
}


@dataclass
class Counted:
    """The work of all nodes in some time."""

    instructions: int = 0
    seconds: float = 0.0


class Cluster:
    """Nodes that run under callgrind."""

    def __init__(self, binary: Path, folder: Path) -> None:
        """Starts the nodes. They count nothing yet."""
        self.binary, self.folder, self.dumps, self.idle_per_second = binary, folder, 0, math.inf
        base, self.reservation = reserve_ports()
        self.ports = [base + 1 + i for i in range(NODES)]
        peers = {f"n{i}": f"127.0.0.1:{port + NODES}" for i, port in enumerate(self.ports)}
        self.nodes: list[Process] = []
        for name, port in zip(peers, self.ports, strict=True):
            own = {"id": name, "http": f"127.0.0.1:{port}", "peer": peers[name], "data_dir": folder / name}
            command = ["valgrind", "--tool=callgrind", "--instr-atstart=no"]
            command.append(f"--callgrind-out-file={folder}/{name}.out")
            command += server_command(
                binary, folder / f"{name}.toml", own | founders_setting(peers) | SETTINGS
            )
            # No setting may come from the environment.
            self.nodes.append(spawn(command, folder / f"{name}.log", {"PATH": os.environ["PATH"]}))

    def prepare(self) -> None:
        """Stores the keys, and begins to count."""
        give_up = time.monotonic() + READY_SECONDS
        for i, node in enumerate(self.nodes):
            while call(self.ports[i], "GET", "/readyz", seconds=10).status != 200:
                if node.poll() is not None or time.monotonic() > give_up:
                    sys.exit(f"a node does not start:\n{(self.folder / f'n{i}.log').read_text()}")
                time.sleep(0.2)
        self.bench("read", "--count", "1", "--connections", "2")
        self.tell("instrumentation", "on")
        # Valgrind translates all code again now, which makes the first requests slow.
        self.bench("mixed", "--no-load", "--count", "300", "--connections", "1")

    def measure_idle(self) -> None:
        """Measures the work of idle nodes. Takes the minimum, as samples may include leftover work."""
        with self.counting() as idle:
            time.sleep(IDLE_SECONDS)
        self.idle_per_second = min(self.idle_per_second, idle.instructions / idle.seconds)

    def count(self, load: Load) -> Counted:
        """Runs one round. Returns the share of one request."""
        sizes = ["--count", str(load.requests), "--connections", str(load.connections)]
        with self.counting() as counted:
            self.bench(load.workload, "--no-load", "--seed", str(self.dumps), *sizes)
        return Counted(counted.instructions // load.requests, counted.seconds / load.requests)

    def least(self, rounds: list[Counted]) -> int:
        """The instructions of the cheapest round, without the work of idle nodes."""
        return round(min(it.instructions - self.idle_per_second * it.seconds for it in rounds))

    @contextmanager
    def counting(self) -> Iterator[Counted]:
        """Counts the instructions of all nodes during a block."""
        counted = Counted()
        self.tell("zero")
        begun = time.monotonic()
        yield counted
        counted.seconds = time.monotonic() - begun
        self.tell("dump")
        self.dumps += 1
        for i in range(NODES):
            text = (self.folder / f"n{i}.out.{self.dumps}").read_text()
            counted.instructions += int(re.findall(r"^totals: (\d+)", text, re.MULTILINE)[0])

    def tell(self, *words: str) -> None:
        """Gives callgrind a command in all nodes at once."""
        commands = [["vgdb", f"--pid={node.pid}", *words] for node in self.nodes]
        told = [subprocess.Popen(command, stderr=subprocess.DEVNULL) for command in commands]
        statuses = [process.wait() for process in told]
        if any(statuses):
            sys.exit(f"callgrind did not take the command: {' '.join(words)}")

    def bench(self, *arguments: str) -> None:
        """Runs `starling bench` through all nodes."""
        nodes = ",".join(f"http://127.0.0.1:{port}" for port in self.ports)
        command = [str(self.binary), "bench", *arguments, "--node", nodes, "--keys", str(KEYS)]
        ran = subprocess.run(
            [*command, "--warm-up", "0", "--json"], capture_output=True, text=True, check=False
        )
        if ran.returncode or json.loads(ran.stdout)["errors"]:
            sys.exit(f"requests have failed:\n{ran.stderr}{ran.stdout}")

    def stop(self) -> None:
        """Kills the nodes."""
        for node in self.nodes:
            node.kill()
            node.wait()


def measure(cluster: Cluster, limits: dict[str, float]) -> dict[str, int]:
    """Counts each kind of request."""
    cluster.prepare()
    rounds = {}
    for name, load in LOADS.items():
        rounds[name] = [cluster.count(load) for _ in range(ROUNDS)]
        cluster.measure_idle()
    for name, limit in limits.items():
        while cluster.least(rounds[name]) > limit and len(rounds[name]) < ROUNDS + FURTHER_ROUNDS:
            rounds[name].append(cluster.count(LOADS[name]))
    return {name: cluster.least(counted) for name, counted in rounds.items()}


def main() -> None:
    """Prints the counts beside the recorded ones."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "binary", type=Path, help="a binary of starling; the recorded counts are of `release`"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--check", action="store_true", help="fail if a count exceeds the recorded one by 3 %%")
    mode.add_argument("--record", action="store_true", help=f"write the counts to benches/{RECORDED.name}")
    mode.add_argument("--json", action="store_true", help="print only the counts, as JSON")
    parser.add_argument(
        "--keep", type=Path, metavar="FOLDER", help="keep the profiles, for callgrind_annotate"
    )
    options = parser.parse_args()
    recorded = json.loads(RECORDED.read_text())
    limits = {name: count * (1 + SLACK) for name, count in recorded.items() if options.check}
    # The nodes inherit the affinity, so they start the same number of threads on every machine.
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(options.binary.resolve(), Path(folder))
        try:
            counts = measure(cluster, limits)
        finally:
            cluster.stop()
        if options.keep:
            options.keep.mkdir(parents=True, exist_ok=True)
            for profile in Path(folder).glob("*.out.*"):
                shutil.copy(profile, options.keep)
    if options.json:
        print(json.dumps(counts))
        return
    print(f"{'':16} {'recorded':>12} {'now':>12}")
    for name, count in counts.items():
        print(f"{name:16} {recorded[name]:12,} {count:12,} {count / recorded[name] - 1:+8.1%}")
    if options.record:
        RECORDED.write_text(json.dumps(counts, indent=2) + "\n")
    if any(counts[name] > limit for name, limit in limits.items()):
        sys.exit(
            "error: requests take over 3 % more instructions than recorded. --keep saves the profiles. "
            "If the cause is worth its price, or is another compiler or processor, run this with --record"
        )


if __name__ == "__main__":
    main()
