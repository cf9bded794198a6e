"""A real cluster of three nodes, for the tests that need one."""

import atexit
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

SCRIPT = Path(__file__).parents[3] / "scripts" / "cluster.sh"


class Cluster:
    """Runs `scripts/cluster.sh`."""

    def __init__(self, folder: Path, base_port: int) -> None:
        self._environment = {**os.environ, "CLUSTER_DIR": str(folder), "CLUSTER_BASE_PORT": str(base_port)}
        self.urls = [f"http://127.0.0.1:{base_port + 10 * node}" for node in range(3)]

    def run(self, *command: object) -> None:
        done = subprocess.run(
            [SCRIPT, *map(str, command)],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=100,
        )
        assert done.returncode == 0, done.stderr + done.stdout

    def kill(self, node: int) -> None:
        self.run("kill", node)

    def restart(self, node: int) -> None:
        self.run("restart", node)


def free_base_port() -> int:
    """Reserves a cluster's ports until this process ends, as `tests/e2e/ports.rs` does."""
    for base in range(25_000, 32_000, 100):
        with ExitStack() as stack:
            try:
                for port in range(base, base + 30, 10):
                    for one in (port, port + 1):
                        stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", one))
                        socket.create_server(("127.0.0.1", one)).close()
            except OSError:
                continue
            atexit.register(stack.pop_all().close)
        return base
    raise AssertionError("there are no free ports")


@contextmanager
def start(folder: Path, base_port: int) -> Iterator[Cluster]:
    """A cluster that is ready, and stopped in the end."""
    cluster = Cluster(folder, base_port)
    try:
        cluster.run("up", 3)
        yield cluster
    finally:
        cluster.run("down")
