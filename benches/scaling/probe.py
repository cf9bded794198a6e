"""Finds stalls of a node by the waits of frequent GETs."""

import threading
import time
from http.client import HTTPConnection, HTTPException

from .cluster import Cluster

BUCKET = "probe"
INTERVAL_SECONDS = 0.002


class Probe:
    """Reads one key through node 1 during a `with` block. The key has to exist."""

    def __init__(self, cluster: Cluster) -> None:
        self.connection = HTTPConnection("127.0.0.1", cluster.http_port(1), timeout=cluster.timeout)
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.repeat, daemon=True)
        self.waits: list[float] = []
        self.failed = 0

    def __enter__(self) -> Probe:
        self.thread.start()
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self.is_over.set()
        if error is None:
            self.thread.join()

    def repeat(self) -> None:
        while not self.is_over.is_set():
            sent = time.monotonic()
            self.failed += not self.get()
            self.waits.append(time.monotonic() - sent)
            self.is_over.wait(sent + INTERVAL_SECONDS - time.monotonic())
        self.connection.close()

    def get(self) -> bool:
        try:
            self.connection.request("GET", f"/v1/kv/{BUCKET}/k0")
            response = self.connection.getresponse()
            response.read()
        except OSError, HTTPException:
            self.connection.close()
            return False
        # A repeated write of the key may have left siblings.
        return response.status in (200, 300)

    def figures(self) -> dict[str, object]:
        return {"longest_get_ms": 1000 * max(self.waits), "gets": len(self.waits), "failed_gets": self.failed}
