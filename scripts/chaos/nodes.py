"""Starts local nodes, for scripts/chaos.sh and for the Python benchmarks and checks."""

import contextlib
import ctypes
import json
import os
import random
import signal
import socket
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

PR_SET_PDEATHSIG = 1
RESERVED_PORTS = 20

# These variables are for commands, or would give all nodes one name, address or folder.
NOT_FOR_NODES = frozenset(
    f"STARLING_{name}"
    for names in (
        (
            "NODE",
            "TOKEN",
            "TOKEN_FILE",
            "CA",
            "CLIENT_CERTIFICATE",
            "CLIENT_KEY",
            "ID",
            "DATA_DIR",
            "PID_FILE",
        ),
        ("HTTP", "PEER", "ADVERTISE_HTTP", "ADVERTISE_PEER", "INITIAL_NODES", "JOIN", "CLOCK_SHIFT_FILE"),
    )
    for name in names
)

type Process = subprocess.Popen[bytes]


class NoPortsError(Exception):
    """Other programs use the ports."""


def settings_from_environment() -> dict[str, str]:
    names = sorted(name for name in os.environ if name.startswith("STARLING_") and name not in NOT_FOR_NODES)
    return {name: os.environ[name] for name in names}


def environment_without_settings() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("STARLING_")}


def reserve_ports() -> tuple[int, socket.socket]:
    """Finds a free range below the ephemeral ports. The socket holds its first port against other runs."""
    # The tests of the clients take ports below these, and may run at the same time.
    for base in random.sample(range(26_000, 32_000, RESERVED_PORTS), 100):
        with contextlib.suppress(OSError):
            for port in range(base + 1, base + RESERVED_PORTS):
                socket.create_server(("127.0.0.1", port)).close()
            return base, socket.create_server(("127.0.0.1", base))
    raise NoPortsError(f"no row of {RESERVED_PORTS} ports between 26000 and 32000 is free")


def spawn(command: Sequence[str | Path], log: Path | None, environment: Mapping[str, str]) -> Process:
    """Starts a process that dies with the calling thread. Without a log, it shares this process's output."""
    prctl = ctypes.CDLL(None).prctl
    with log.open("a") if log else contextlib.nullcontext() as file:
        # In a session of its own, the child does not get the Ctrl-C that is meant for this process.
        return subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            start_new_session=True,
            preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGKILL),
        )


def founders_setting(peers: Mapping[str, str]) -> dict[str, object]:
    """The setting for founders with these ids and peer addresses."""
    return {"initial_nodes": [{"id": name, "peer": peer} for name, peer in peers.items()]}


def as_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{name} = {as_toml(part)}" for name, part in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(as_toml, value)) + "]"
    return json.dumps(value, ensure_ascii=False, default=str)


def server_command(binary: Path, file: Path, settings: Mapping[str, object]) -> list[str]:
    """Writes the settings to the file, and returns the command of a node with them."""
    file.write_text("".join(f"{name} = {as_toml(value)}\n" for name, value in settings.items()))
    return [str(binary), "server", "--config", str(file)]


class ClusterScript:
    """Runs scripts/cluster.sh, which also sets up TLS and sites. It needs about a second for a command."""

    def __init__(self, folder: str | Path, base_port: int, **variables: str) -> None:
        place = {"CLUSTER_DIR": str(folder), "CLUSTER_BASE_PORT": str(base_port)}
        self.environment = os.environ | place | variables

    def begin(self, *arguments: str) -> Process:
        script = Path(__file__).resolve().parents[1] / "cluster.sh"
        return subprocess.Popen([script, *arguments], env=self.environment, stdout=subprocess.DEVNULL)

    def run(self, *arguments: str) -> None:
        process = self.begin(*arguments)
        if process.wait():
            raise subprocess.CalledProcessError(process.returncode, process.args)
