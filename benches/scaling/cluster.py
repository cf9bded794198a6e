"""A cluster of child processes. Unlike scripts/cluster.sh, it starts a node within milliseconds."""

import argparse
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos.calls import Response, call, until
from chaos.lab import number
from chaos.nodes import (
    environment_without_settings,
    founders_setting,
    server_command,
    settings_from_environment,
    spawn,
)

# New nodes name this many founders in `join`.
SEEDS = 3


class StepError(Exception):
    """The cluster has refused a step, or has not finished it in time."""


def name(node: int) -> str:
    return f"node-{node}"


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def add_cluster_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--base-port", type=positive, default=21000, help="the first port; a node takes two (%(default)s)")
    add("--folder", type=Path, help="the parent of the nodes' temporary folder")
    add("--keep", type=Path, metavar="FOLDER", help="copy the logs to a new folder in this one")
    add("--timeout", type=positive, default=300, help="the most seconds for each wait (%(default)s)")


def members(view: Mapping[str, Any]) -> set[int]:
    return {number(node["id"]) for node in view["nodes"] if node["role"] == "member"}


class Cluster:
    """Nodes are numbered from 1."""

    def __init__(self, arguments: argparse.Namespace, folder: Path) -> None:
        self.binary: Path = arguments.binary.resolve()
        self.base_port: int = arguments.base_port
        self.timeout: int = arguments.timeout
        self.keep: Path | None = arguments.keep
        self.folder = folder
        self.environment = environment_without_settings()
        self.commands: dict[int, list[str]] = {}
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.founders = 0
        self.last_node = 0
        # The wall-clock times, as in the logs, at which each node was stopped and started again.
        self.stops: dict[int, list[float]] = {}
        self.restarts: dict[int, list[float]] = {}
        self.leaving_since: dict[int, float] = {}
        self.cpu_seconds_of_stopped = 0.0

    def http_port(self, node: int) -> int:
        return self.base_port + 2 * (node - 1)

    def url(self, node: int) -> str:
        return f"http://127.0.0.1:{self.http_port(node)}"

    def peer(self, node: int) -> str:
        return f"127.0.0.1:{self.http_port(node) + 1}"

    def data(self, node: int) -> Path:
        return self.folder / name(node)

    def log(self, node: int) -> Path:
        return self.folder / f"{name(node)}.log"

    # ---- Processes

    def start_founders(self, size: int) -> None:
        self.founders = size
        peers = {name(i): self.peer(i) for i in range(1, size + 1)}
        self.wait_until_ready(self.create(size, founders_setting(peers)))

    def form(self, size: int) -> None:
        """Starts the founders, and waits until all serve with all features."""
        self.start_founders(size)

        def is_formed() -> bool:
            view = self.view()
            return bool(view) and not view["upgrade"] and all(it["state"] == "up" for it in view["nodes"])

        self.wait("all founders are up", is_formed, 0.5)

    def start_candidates(self, count: int, auto_join: bool = False) -> list[int]:
        seeds = [self.peer(node) for node in range(1, min(SEEDS, self.founders) + 1)]
        return self.create(count, {"join": seeds, "auto_join": auto_join})

    def create(self, count: int, more_settings: Mapping[str, object]) -> list[int]:
        nodes = list(range(self.last_node + 1, self.last_node + count + 1))
        self.last_node += count
        for node in nodes:
            settings = {
                "id": name(node),
                "http": f"127.0.0.1:{self.http_port(node)}",
                "peer": self.peer(node),
                "data_dir": str(self.data(node)),
                "log.format": "json",
                **more_settings,
            }
            self.commands[node] = server_command(self.binary, self.folder / f"{name(node)}.toml", settings)
            self.start(node)
        return nodes

    def start(self, node: int, *flags: str) -> None:
        if node in self.stops:
            self.restarts.setdefault(node, []).append(time.time())
        environment = self.environment | settings_from_environment()
        self.running[node] = spawn([*self.commands[node], *flags], self.log(node), environment)

    def stop(self, node: int, how: signal.Signals = signal.SIGKILL) -> None:
        process = self.running[node]
        self.stops.setdefault(node, []).append(time.time())
        process.send_signal(how)
        if process.returncode is None:
            # Read the clock after the shutdown, but before the process is reaped.
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
            self.cpu_seconds_of_stopped += cpu_seconds_of(process)
        self.running.pop(node).wait()

    def stop_all(self) -> None:
        for process in self.running.values():
            process.kill()
        for process in self.running.values():
            process.wait()

    def check_processes(self, may_end: Iterable[int] = ()) -> None:
        for node in self.running.keys() - may_end:
            if self.running[node].poll() is not None:
                last_line = "".join(self.log(node).read_text(errors="replace").splitlines()[-1:])
                raise StepError(f"{name(node)} has ended by itself: {last_line}")

    def cpu_seconds(self) -> float:
        return self.cpu_seconds_of_stopped + sum(map(cpu_seconds_of, self.running.values()))

    def memory_mib(self) -> float:
        """The mean resident memory of a node."""
        pages = [int(Path(f"/proc/{it.pid}/statm").read_text().split()[1]) for it in self.running.values()]
        return sum(pages) / len(pages) * os.sysconf("SC_PAGE_SIZE") / 2**20

    def keep_logs(self, parent: Path) -> None:
        parent.mkdir(parents=True, exist_ok=True)
        target = tempfile.mkdtemp(prefix=time.strftime("%Y%m%d-%H%M%S-"), dir=parent)
        for file in self.folder.iterdir():
            if file.is_file():
                shutil.copy(file, target)
        print(f"The logs are in {target}", file=sys.stderr)

    # ---- Requests and commands

    def call(self, node: int, method: str, path: str, body: Mapping[str, object] | None = None) -> Response:
        return call(self.http_port(node), method, path, body, seconds=self.timeout)

    def ask(self, method: str, path: str, body: Mapping[str, object] | None = None) -> Response:
        """Sends a request to node 1, which has to succeed."""
        response = self.call(1, method, path, body)
        if not 200 <= response.status < 300:
            raise StepError(f"{method} {path}: {response} {response.text[:300]}")
        return response

    def put_keys(self, bucket: str, count: int) -> None:
        """Writes the keys k0, k1 and so on. Each value has the field `term`."""
        for keys in itertools.batched(range(count), 100, strict=False):
            operations = [
                {"method": "PUT", "bucket": bucket, "key": f"k{key}", "json": {"term": key}} for key in keys
            ]
            self.write_batch(operations)

    def write_batch(self, operations: list[dict[str, Any]]) -> None:
        # A new exact bucket refuses writes until it has a leader.
        def is_written() -> bool:
            return self.call(1, "POST", "/v1/batch", {"operations": operations}).json().get("failed") == 0

        self.wait(f"a batch is written to {operations[0]['bucket']}", is_written)

    def view(self, node: int = 1) -> dict[str, Any]:
        """The data of `starling cluster status`. Empty if the node does not serve."""
        response = self.call(node, "GET", "/v1/cluster")
        return response.json() if response.status == 200 else {}

    def is_ready(self, node: int) -> bool:
        return call(self.http_port(node), "GET", "/readyz").status == 200

    def command(self, *words: str, through: int = 1) -> None:
        described = f"starling {' '.join(words[:4])}"
        try:
            ended = subprocess.run(
                [self.binary, *words, "--node", self.url(through)],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=self.timeout,
            )
        except subprocess.TimeoutExpired:
            raise StepError(f"{described}: not done after {self.timeout} s") from None
        if ended.returncode != 0:
            raise StepError(f"{described}: {ended.stderr.strip()[-400:]}")

    def join_arguments(self, nodes: Iterable[int]) -> list[str]:
        return [f"--join={name(node)}={self.peer(node)}" for node in nodes]

    def begin_leaving(self, nodes: Iterable[int]) -> list[str]:
        """Notes the time, and returns the arguments for `cluster apply`."""
        leavers = dict.fromkeys(nodes, time.time())
        self.leaving_since |= leavers
        return [f"--leave={name(node)}" for node in leavers]

    def apply(self, *arguments: str) -> None:
        self.command("cluster", "apply", *arguments, "--yes", "--wait")

    # ---- Waiting

    def wait(self, goal: str, is_reached: Callable[[], bool], pause: float = 0.1) -> None:
        def attempt() -> bool:
            self.check_processes()
            return is_reached()

        if not until(attempt, self.timeout, pause):
            raise StepError(f"not within {self.timeout} s: {goal}")

    def wait_until_ready(self, nodes: Iterable[int]) -> None:
        waiting = list(nodes)

        def are_ready() -> bool:
            while waiting and self.is_ready(waiting[-1]):
                waiting.pop()
            return not waiting

        self.wait("the started nodes are ready", are_ready, 0.05)

    def wait_until_listed(self, candidates: Iterable[int]) -> None:
        ids = set(map(name, candidates))
        self.wait(
            "the candidates are listed", lambda: ids <= {it["id"] for it in self.view().get("nodes", [])}, 0.5
        )


def cpu_seconds_of(process: subprocess.Popen[bytes]) -> float:
    if process.returncode is not None:
        return 0.0
    # This is the clock of clock_getcpuclockid(3). The times in /proc have steps of 10 ms.
    return time.clock_gettime(~process.pid << 3 | 2)


@contextmanager
def empty_cluster(arguments: argparse.Namespace) -> Iterator[Cluster]:
    """Yields a cluster without nodes. Ends its processes and deletes their data afterwards."""
    if not arguments.binary.is_file() or not os.access(arguments.binary, os.X_OK):
        sys.exit(f"{arguments.binary} is not an executable")
    for ending in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(ending, lambda received, _: sys.exit(128 + received))
    if arguments.folder:
        arguments.folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="starling-scale-", dir=arguments.folder) as folder:
        cluster = Cluster(arguments, Path(folder).resolve())
        try:
            yield cluster
        finally:
            cluster.stop_all()
            if cluster.keep:
                cluster.keep_logs(cluster.keep)
