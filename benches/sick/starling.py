"""Starling's nodes and requests."""

import itertools
import random
from functools import partial
from pathlib import Path
from uuid import uuid4

from chaos import disks, relay
from chaos.calls import call
from chaos.lab import number
from chaos.nodes import (
    Process,
    environment_without_settings,
    founders_setting,
    server_command,
    settings_from_environment,
    spawn,
)

from .load import Request, Workload
from .store import SetUpError, Store

# With values of 1 KiB, these exceed the caches, so that most of their reads go to the disk.
OLD_KEYS = 40_000
BATCH_KEYS = 500
CACHES = {"storage.block_cache_bytes": "8MiB", "storage.memtable_bytes": "16MiB"}
# The bucket for each kind of write.
BUCKETS = {"PUT": "plain", "conditional PUT": "plain", "edit": "documents"}


def write(kind: str, busy_key: str | None, is_idempotent: bool) -> Request:
    path = f"/v1/kv/{BUCKETS[kind]}/{busy_key or uuid4()}"
    headers = {"Idempotency-Key": str(uuid4())} if is_idempotent else {}
    if kind == "edit":
        return Request("POST", path, {"increment": {"/count": 1}}, headers)
    # These conditions always hold.
    if kind == "conditional PUT":
        headers["If-Match" if busy_key else "If-None-Match"] = "*"
    return Request("PUT", path, {"value": random.random()}, headers)


class Starling(Store):
    roles = ("Starling",)

    def __init__(self, binary: Path, folder: Path, size: int) -> None:
        super().__init__(binary, folder, size)
        library = disks.build_library(folder, binary)
        if not library:
            raise SetUpError("slow disks need a C compiler, and a TMPDIR that may hold programs")
        self.library = library

    def spawn_node(self, node: int) -> Process:
        folder = self.node_folder(node)
        peers = {f"node-{i}": f"{relay.FRONT}:{self.peer_port(i)}" for i in self.nodes}
        settings = {
            "id": folder.name,
            "http": f"127.0.0.1:{self.port(node)}",
            "peer": f"{relay.BACK}:{self.peer_port(node)}",
            "advertise_peer": peers[folder.name],
            "data_dir": folder / "data",
            **founders_setting(peers),
            **CACHES,
        }
        environment = environment_without_settings() | settings_from_environment()
        environment |= disks.preloading(self.library, DISK_DELAYS=folder / "delays")
        return spawn(
            server_command(self.binary, folder / "starling.toml", settings), folder / "log", environment
        )

    def is_healthy(self, node: int) -> bool:
        view = call(self.port(node), "GET", "/v1/cluster").json()
        return bool(view.get("verdict", {}).get("code") == "healthy")

    def fill(self) -> None:
        self.ask(1, "PATCH", "/v1/buckets/documents", {"documents": True})
        self.ask(1, "PATCH", "/v1/buckets/exact", {"exact": True})
        for first in range(0, OLD_KEYS, BATCH_KEYS):
            self.wait("the keys are stored", partial(self.store_keys, range(first, first + BATCH_KEYS)))

    def store_keys(self, keys: range) -> bool:
        puts = [
            {"method": "PUT", "bucket": "plain", "key": str(key), "text": random.randbytes(512).hex()}
            for key in keys
        ]
        return not self.ask(1, "POST", "/v1/batch?consistency=all", {"operations": puts})["failed"]

    def node_with(self, role: str) -> int:
        """The leader of the exact bucket."""
        self.ask(1, "PUT", "/v1/kv/exact/awake", {})
        return number(
            self.wait("a leader", lambda: self.ask(1, "GET", "/v1/buckets/exact")["group"]["leader"])
        )

    def new_key_of(self, node: int, bucket: str) -> str:
        """Stores a key whose first replica is this node."""
        while True:
            key = str(uuid4())
            if number(self.ask(node, "GET", f"/v1/explain/{bucket}/{key}")["replicas"][0]["node"]) == node:
                self.ask(node, "PUT", f"/v1/kv/{bucket}/{key}?consistency=all", {})
                return key

    def workload(self, faulty: int) -> Workload:
        workload = {"GET": lambda: Request("GET", f"/v1/kv/plain/{random.randrange(OLD_KEYS)}")}
        for is_busy, kind, is_idempotent in itertools.product([False, True], BUCKETS, [False, True]):
            name = f"{'busy key: ' if is_busy else ''}{kind}{', Idempotency-Key' if is_idempotent else ''}"
            key = self.new_key_of(faulty, BUCKETS[kind]) if is_busy else None
            workload[name] = partial(write, kind, key, is_idempotent)
        workload["busy key: GET"] = partial(Request, "GET", workload["busy key: PUT"]().path)
        workload["exact PUT"] = lambda: Request("PUT", f"/v1/kv/exact/{uuid4()}", {})
        return workload
