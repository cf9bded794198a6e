"""The nodes of one store behind the relay, and their faults."""

import os
import signal
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos import relay
from chaos.calls import call, until
from chaos.nodes import Process, reserve_ports, spawn
from chaos.sickness import FOR_EVER_MS

from .load import Workload, run_load

MOST_NODES = 9
SET_UP_SECONDS = 120
WARM_UP_SECONDS = 1
FLAP_MS = 1500
# The kind and the amount of each sickness.
SICKNESSES = {
    "slow-sync": ("slow-sync", 150),
    "hang": ("slow-sync", FOR_EVER_MS),
    "slow-read": ("slow-read", 100),
    "slow": ("slow", 100),
    "starve": ("starve", 90),
}
FAULTS = ["kill", "pause", *SICKNESSES, *(f"flapping-{name}" for name in SICKNESSES)]


class SetUpError(Exception):
    """The store does not reach the state that a measurement needs."""


class Store(ABC):
    """Nodes are numbered from 1."""

    # The roles that the faulty node can have, as titles of the report.
    roles: tuple[str, ...]
    can_read_slowly = True

    def __init__(self, binary: Path, folder: Path, size: int) -> None:
        self.binary = binary
        self.folder = folder
        self.nodes = range(1, size + 1)
        self.base_port, self.reservation = reserve_ports()
        self.running: dict[int, Process] = {}

    @abstractmethod
    def spawn_node(self, node: int) -> Process: ...

    @abstractmethod
    def is_healthy(self, node: int) -> bool: ...

    @abstractmethod
    def fill(self) -> None:
        """Stores the keys that all workloads read."""

    @abstractmethod
    def node_with(self, role: str) -> int: ...

    @abstractmethod
    def workload(self, faulty: int) -> Workload: ...

    def port(self, node: int) -> int:
        return self.base_port + node

    def peer_port(self, node: int) -> int:
        return self.port(node) + MOST_NODES

    def node_folder(self, node: int) -> Path:
        return self.folder / f"node-{node}"

    def ask(self, node: int, method: str, path: str, body: Mapping[str, object] | None = None) -> Any:
        """The JSON of a response. Repeats the request until it succeeds."""

        def attempt() -> list[dict[str, Any]]:
            response = call(self.port(node), method, path, body)
            return [response.json()] if 200 <= response.status < 300 else []

        return self.wait(f"{method} {path} succeeds", attempt)[0]

    def wait[T](self, goal: str, attempt: Callable[[], T | None]) -> T:
        def checked() -> T | None:
            for node, process in self.running.items():
                if process.poll() is not None:
                    log = (self.node_folder(node) / "log").read_text(errors="replace")
                    raise SetUpError(f"node-{node} has ended. The end of its log:\n{log[-1000:]}")
            return attempt()

        if result := until(checked, SET_UP_SECONDS, 0.2):
            return result
        raise SetUpError(f"not within {SET_UP_SECONDS} s: {goal}")

    def wait_until_healthy(self) -> None:
        self.wait("all nodes are healthy", lambda: all(map(self.is_healthy, self.nodes)))

    def warmed_up(self, role: str, rate: int) -> tuple[int, Workload, list[int]]:
        """Returns the node with this role, its workload, and the ports of the other nodes."""
        self.wait_until_healthy()
        faulty = self.node_with(role)
        workload = self.workload(faulty)
        ports = [self.port(node) for node in self.nodes if node != faulty]
        run_load(workload, ports, rate, WARM_UP_SECONDS)
        return faulty, workload, ports

    def start(self, node: int) -> None:
        self.node_folder(node).mkdir(exist_ok=True)
        self.running[node] = self.spawn_node(node)
        (self.node_folder(node) / "pid").write_text(str(self.running[node].pid))
        relay.tell(self.folder, "listen", node, self.peer_port(node))

    @contextmanager
    def started(self) -> Iterator[None]:
        command = [sys.executable, "-B", "-P", "-m", "chaos.relay", str(self.folder), "serve"]
        environment = os.environ | {"PYTHONPATH": str(Path(relay.__file__).parents[1])}
        relay_process = spawn(command, self.folder / "relay.log", environment)
        try:
            relay.wait_until_up(self.folder)
            for node in self.nodes:
                self.start(node)
            self.wait_until_healthy()
            self.fill()
            yield
        finally:
            for process in relay_process, *self.running.values():
                process.kill()
                process.wait()

    @contextmanager
    def with_fault(self, fault: str, node: int) -> Iterator[None]:
        if fault == "none":
            yield
        elif fault == "kill":
            process = self.running.pop(node)
            process.kill()
            relay.tell(self.folder, "refuse", node)
            yield
            process.wait()
            self.start(node)
        elif fault == "pause":
            self.running[node].send_signal(signal.SIGSTOP)
            yield
            self.running[node].send_signal(signal.SIGCONT)
        else:
            kind, amount = SICKNESSES[fault.removeprefix("flapping-")]
            relay.tell(self.folder, "sicken", kind, node, amount, 0 if fault in SICKNESSES else FLAP_MS)
            yield
            relay.tell(self.folder, "heal")
