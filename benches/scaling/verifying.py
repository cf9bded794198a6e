"""Runs `starling verify` beside other work."""

import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from chaos.nodes import spawn

from .cluster import Cluster, StepError

# The limits of `starling verify`.
MOST_OPERATIONS, MOST_SECONDS = 1_000_000, 6 * 3600


@contextmanager
def verifying(
    cluster: Cluster, nodes: Iterable[int], rate: int, settle: int
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs `starling verify` for as long as it allows. SIGINT makes it give its verdict earlier."""
    options = {
        "node": ",".join(map(cluster.url, nodes)),
        "rate": rate,
        "duration": f"{min(MOST_SECONDS, MOST_OPERATIONS // rate)}s",
        "settle": f"{settle}s",
        "history": cluster.folder / "history.jsonl",
    }
    command = [str(cluster.binary), "verify", *(f"--{option}={value}" for option, value in options.items())]
    log = cluster.folder / "verify.log"
    log.write_text("")
    process = spawn(command, log, cluster.environment)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def wait_until_begun(cluster: Cluster, verify: subprocess.Popen[bytes]) -> None:
    def has_begun() -> bool:
        if verify.poll() is not None:
            raise StepError("verify has ended early")
        # Verify needs all nodes to create its buckets. Its workloads begin once this property is set.
        return bool(cluster.call(1, "GET", "/v1/buckets/starling-verify").json().get("changes"))

    cluster.wait("verify has begun", has_begun)
