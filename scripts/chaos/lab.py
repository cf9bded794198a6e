"""The cluster of a run: its processes, files and network. Five nodes found it, and a sixth one may join."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from . import packets, relay
from .calls import Response, call, until
from .disks import Disk, FlippedBit
from .nodes import (
    Process,
    environment_without_settings,
    founders_setting,
    reserve_ports,
    server_command,
    settings_from_environment,
    spawn,
)

FOUNDERS, ALL_NODES = (1, 2, 3, 4, 5), (1, 2, 3, 4, 5, 6)
OLD_NODES = (2, 4)
THREADS = "TOKIO_WORKER_THREADS"


class NotProvedError(Exception):
    """The run could not do what it set out to do."""


def names(nodes: Iterable[int]) -> str:
    return ", ".join(f"node-{node}" for node in sorted(nodes))


class Lab:
    """Use it in `with`. Its processes end and its folder is deleted even if this process is killed."""

    def __init__(self, binary: Path, site: str, old_binary: Path | None, threads: str | None) -> None:
        self.binary, self.began = binary, time.monotonic()
        self.old_binary = old_binary
        self.threads = threads
        self.folder = Path(tempfile.mkdtemp(prefix="starling-chaos-"))
        # The pipe closes when this process ends.
        janitor = ["sh", "-c", 'read -r _; [ ! -d "$0" ] || { sleep 1; rm -rf "$0"; }', str(self.folder)]
        quiet = subprocess.DEVNULL
        self.janitor = subprocess.Popen(
            janitor, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True
        )
        self.base_port = 0
        self.reservation: socket.socket | None = None
        self.children: list[Process] = []
        self.library: Path | None = None

        # These are empty unless the run has several sites.
        self.site = site
        self.other_sites: list[str] = []
        self.site_relay: Path | None = None
        self.shared_buckets: list[str] = []

        self.members: set[int] = set(FOUNDERS)
        self.founders: set[int] = set(FOUNDERS)
        self.running: dict[int, Process] = {}
        self.disks = {node: Disk(self.node_folder(node)) for node in ALL_NODES}
        # The faults that `mend` ends.
        self.killed: set[int] = set()
        self.flipped: dict[int, FlippedBit] = {}
        self.loses_packets = False

    def __enter__(self) -> Lab:
        return self

    def __exit__(self, *_: object) -> None:
        self.end_processes()
        shutil.rmtree(self.folder, ignore_errors=True)
        self.janitor.communicate()

    def end_processes(self) -> None:
        for child in self.children:
            child.kill()
        for child in self.children:
            child.wait()

    def say(self, text: str) -> None:
        """Prints a line, with the seconds that verify shows too."""
        print(f"{time.monotonic() - self.began:6.1f} s  {self.with_site(text)}", flush=True)

    def with_site(self, text: str) -> str:
        return f"{self.site}: {text}" if self.site else text

    # ---- Processes

    def spawn(
        self, command: Sequence[str | Path], log: Path, more: Mapping[str, str] | None = None
    ) -> Process:
        child = spawn(command, log, {**environment_without_settings(), **(more or {})})
        self.children.append(child)
        return child

    def start_relay(self, folder: Path) -> None:
        self.spawn([sys.executable, "-P", "-m", "chaos.relay", folder, "serve"], self.folder / "relay.log")
        relay.wait_until_up(folder)

    def start_cluster(self) -> None:
        self.base_port, self.reservation = reserve_ports()
        self.start_relay(self.folder)
        for node in ALL_NODES:
            self.node_folder(node).mkdir()
            relay.tell(self.folder, "listen", node, self.peer_port(node))
        for node in FOUNDERS:
            self.start(node, binary=self.old_binary)
        self.await_founders()
        if self.old_binary:
            # Nodes of two releases can't form a cluster, so it is upgraded as users do.
            for node in sorted(set(FOUNDERS) - set(OLD_NODES)):
                self.running[node].terminate()
                self.running[node].wait()
                self.start(node)
                self.await_founders()

    def await_founders(self) -> None:
        until(lambda: self.ended() or all(map(self.is_ready, FOUNDERS)), 60)
        for node in self.ended() or [node for node in FOUNDERS if not self.is_ready(node)]:
            raise NotProvedError(f"node-{node} did not start. The end of its log: {self.last_words(node)}")

    def node_folder(self, node: int) -> Path:
        return self.folder / f"node-{node}"

    def http_port(self, node: int) -> int:
        return self.base_port + node

    def peer_port(self, node: int) -> int:
        return self.base_port + 10 + node

    def url(self, node: int) -> str:
        return f"http://127.0.0.1:{self.http_port(node)}"

    def settings(self, node: int) -> dict[str, object]:
        folder, peers = self.node_folder(node), {i: f"{relay.FRONT}:{self.peer_port(i)}" for i in ALL_NODES}
        settings: dict[str, object] = {
            "id": f"node-{node}",
            "http": f"127.0.0.1:{self.http_port(node)}",
            "peer": f"{relay.BACK}:{self.peer_port(node)}",
            "advertise_peer": peers[node],
            "data_dir": str(self.disks[node].data),
            "clock_shift_file": str(folder / "clock"),
            "partitions": 64,
            "repair.interval": "5s",
        }
        if node in self.founders:
            return settings | founders_setting({f"node-{i}": peers[i] for i in FOUNDERS})
        return settings | {"join": [peers[i] for i in sorted(self.members - {node})]}

    def start(self, node: int, *flags: str, binary: Path | None = None) -> None:
        folder, variables = self.node_folder(node), settings_from_environment()
        if self.library:
            variables |= self.disks[node].variables(self.library)
        if self.threads:
            variables[THREADS] = self.threads
        binary = binary or (self.old_binary if node in OLD_NODES else None) or self.binary
        command = [*server_command(binary, folder / "starling.toml", self.settings(node)), *flags]
        self.running[node] = self.spawn(command, self.folder / f"node-{node}.log", variables)
        (folder / "pid").write_text(str(self.running[node].pid))
        self.killed.discard(node)

    def kill(self, nodes: Iterable[int]) -> None:
        """Kills nodes at one moment. `mend` starts them again."""
        processes = {node: self.running.pop(node) for node in nodes if node in self.running}
        for process in processes.values():
            process.kill()
        for process in processes.values():
            process.wait()
        self.killed |= processes.keys()

    def remove(self, nodes: Iterable[int]) -> None:
        """Ends nodes for good, with their disks."""
        for node in list(nodes):
            self.kill([node])
            self.tell_relay("forget", node)
            self.disks[node].wipe()
            for group in self.killed, self.members, self.founders:
                group.discard(node)

    def pause(self, node: int) -> None:
        """Returns when all threads of the node have stopped."""
        if self.running[node].poll() is None:
            self.running[node].send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, self.running[node].pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self, node: int) -> None:
        self.running[node].send_signal(signal.SIGCONT)

    def ended(self) -> list[int]:
        """The nodes that have ended by themselves."""
        return [node for node, process in self.running.items() if process.poll() is not None]

    def log(self, node: int) -> list[str]:
        file = self.folder / f"node-{node}.log"
        return file.read_text(errors="replace").splitlines() if file.exists() else []

    def last_words(self, node: int) -> str:
        return " ".join(self.log(node)[-2:])

    def shift_clock(self, node: int, ms: int) -> None:
        new = self.node_folder(node) / "clock.new"
        new.write_text(str(ms))
        new.replace(self.node_folder(node) / "clock")

    # ---- The network

    def tell_relay(self, *words: object) -> str:
        return relay.tell(self.folder, *words)

    def tell_site_relay(self, *words: object) -> None:
        if self.site_relay:
            relay.tell(self.site_relay, *words)

    def cut_one_way(self, senders: Iterable[int], receivers: Iterable[int]) -> None:
        receivers = list(receivers)
        self.tell_relay("cut", *(f"{a}:{b}" for a in senders for b in receivers))

    def cut(self, one: Iterable[int], other: Iterable[int]) -> None:
        other = list(other)
        self.tell_relay("cut", *(link for a in one for b in other for link in (f"{a}:{b}", f"{b}:{a}")))

    def isolate(self, side: Sequence[int]) -> None:
        self.cut(side, set(ALL_NODES) - set(side))

    def lose_packets(self, percent: int) -> None:
        packets.lose(map(self.peer_port, ALL_NODES), percent)
        self.loses_packets = percent > 0

    def mend(self) -> None:
        """Ends all faults, and starts the nodes that were killed."""
        self.tell_relay("heal")
        self.tell_site_relay("heal")
        if self.loses_packets:
            self.lose_packets(0)
        for bit in self.flipped.values():
            bit.undo()
        for node in ALL_NODES:
            self.shift_clock(node, 0)
            self.disks[node].full.unlink(missing_ok=True)
        for node in self.running:
            self.resume(node)
        started = sorted(self.killed)
        for node in started:
            self.start(node)
        until(lambda: all(map(self.is_ready, started)), 5)

    # ---- The cluster

    def call(
        self,
        node: int,
        method: str,
        path: str,
        body: str | Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        seconds: float = 4,
    ) -> Response:
        return call(self.http_port(node), method, path, body, headers, seconds)

    def command(self, node: int, *words: str) -> tuple[bool, str]:
        """Runs a command of `starling` through a node. Returns whether it succeeded, and its last line."""
        log = self.folder / "command.txt"
        log.write_text("")
        status = self.spawn([self.binary, *words, "--node", self.url(node)], log).wait()
        return status == 0, "".join(log.read_text(errors="replace").splitlines()[-1:])

    def insist(self, node: int, *words: str) -> None:
        """Repeats a command until it succeeds. A new node needs a moment to show itself, for example."""
        said = [""]

        def attempt() -> bool:
            is_done, said[0] = self.command(node, *words)
            return is_done

        if not until(attempt, 20, 0.3):
            raise NotProvedError(f"`starling {' '.join(words)}` has failed: {said[0]}")

    def is_ready(self, node: int) -> bool:
        return self.call(node, "GET", "/readyz").status == 200

    def view(self, node: int) -> dict[str, Any]:
        """The data of `starling cluster status` through a node. Empty if the node does not tell."""
        response = self.call(node, "GET", "/v1/cluster")
        return response.json() if response.status == 200 else {}

    def layout_version(self, node: int) -> int:
        """0 if the node does not tell. Unlike `view`, this waits for no other node."""
        return int(self.call(node, "GET", "/v1/cluster/ring").json().get("layout_version", 0))

    def phase(self, node: int) -> str | None:
        return (self.view(node).get("transition") or {}).get("phase")

    def bucket(self, bucket: str) -> dict[str, Any]:
        """The properties of a bucket, from the first member that tells them."""
        responses = (self.call(node, "GET", f"/v1/buckets/{bucket}") for node in sorted(self.members))
        return next((response.json() for response in responses if response.status == 200), {})

    def voters(self, bucket: str) -> list[int]:
        members = (self.bucket(bucket).get("group") or {}).get("members", [])
        return [number(member["node"]) for member in members if member["role"] == "voter"]

    def leader(self, bucket: str) -> int | None:
        leader = (self.bucket(bucket).get("group") or {}).get("leader")
        return number(leader) if leader else None

    def pulls(self) -> dict[str, Any]:
        """The pulls from the first other site, by bucket."""
        responses = (self.call(node, "GET", "/v1/sites") for node in sorted(self.members))
        sites: dict[str, Any] = next((it.json()["sites"] for it in responses if it.status == 200), {})
        return dict(sites.get(self.other_sites[0], {}).get("buckets", {}))

    def puller(self) -> int | None:
        return next((number(pull["node"]) for pull in self.pulls().values()), None)

    def replicas(self, bucket: str, key: str) -> list[int]:
        view = self.call(min(self.members), "GET", f"/v1/explain/{bucket}/{key}").json()
        return [number(replica["node"]) for replica in view.get("replicas", [])]


def number(node_id: str) -> int:
    return int(node_id.removeprefix("node-"))
