"""etcd's nodes and requests, through its JSON gateway."""

import os
import subprocess
from base64 import b64encode
from pathlib import Path
from uuid import uuid4

from chaos import relay
from chaos.calls import call
from chaos.nodes import Process, spawn

from .load import Request, Workload
from .store import Store

LEADER, FOLLOWER = "etcd, its leader is hit", "etcd, a follower is hit"


def encoded(text: object) -> str:
    return b64encode(str(text).encode()).decode()


def get(key: str) -> Request:
    return Request("POST", "/v3/kv/range", {"key": encoded(key)})


def put(key: object) -> Request:
    return Request("POST", "/v3/kv/put", {"key": encoded(key), "value": encoded(uuid4())})


def put_if(key: object, exists: bool) -> Request:
    test = {
        "key": encoded(key),
        "target": "VERSION",
        "result": "GREATER" if exists else "EQUAL",
        "version": 0,
    }
    return Request("POST", "/v3/kv/txn", {"compare": [test], "success": [{"request_put": put(key).body}]})


class Etcd(Store):
    roles = (LEADER, FOLLOWER)
    # It maps its whole file into memory, and makes no calls to read it.
    can_read_slowly = False

    def __init__(self, binary: Path, folder: Path, size: int) -> None:
        super().__init__(binary, folder, size)
        self.launcher = folder / "slow_syncs"
        source = Path(__file__).with_name("slow_syncs.c")
        subprocess.run(["cc", "-O1", "-pthread", "-o", self.launcher, source], check=True)

    def spawn_node(self, node: int) -> Process:
        folder = self.node_folder(node)
        peers = {f"node-{i}": f"http://{relay.FRONT}:{self.peer_port(i)}" for i in self.nodes}
        flags = [
            f"--name={folder.name}",
            f"--data-dir={folder}/data",
            f"--listen-client-urls=http://127.0.0.1:{self.port(node)}",
            f"--advertise-client-urls=http://127.0.0.1:{self.port(node)}",
            f"--listen-peer-urls=http://{relay.BACK}:{self.peer_port(node)}",
            f"--initial-advertise-peer-urls={peers[folder.name]}",
            f"--initial-cluster={','.join(f'{name}={url}' for name, url in peers.items())}",
        ]
        # etcd takes settings and proxies from its environment.
        environment = {"PATH": os.environ["PATH"], "DISK_DELAYS": f"{folder}/delays"}
        return spawn([self.launcher, self.binary, *flags], folder / "log", environment)

    def is_healthy(self, node: int) -> bool:
        request = put("health")
        return call(self.port(node), request.method, request.path, request.body).status == 200

    def fill(self) -> None:
        for request in map(put, ["old", "busy", "conditional"]):
            self.ask(1, request.method, request.path, request.body)

    def node_with(self, role: str) -> int:
        def has_role(node: int) -> bool:
            status = self.ask(node, "POST", "/v3/maintenance/status", {})
            leads: bool = status.get("leader") == status["header"]["member_id"]
            return "leader" in status and leads == (role == LEADER)

        return self.wait("a leader", lambda: next(filter(has_role, self.nodes), None))

    def workload(self, faulty: int) -> Workload:
        return {
            "GET": lambda: get("old"),
            "PUT": lambda: put(uuid4()),
            "conditional PUT": lambda: put_if(uuid4(), exists=False),
            "busy key: PUT": lambda: put("busy"),
            "busy key: conditional PUT": lambda: put_if("conditional", exists=True),
            "busy key: GET": lambda: get("busy"),
        }
