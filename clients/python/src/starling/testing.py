"""A real node for the tests of an application."""

import os
import shutil
import socket
import subprocess
import tempfile
import time
import weakref
from pathlib import Path

import httpx

from .client import Client

_START_SECONDS = 60.0
# Another program may take a port before the node does.
_STARTS = 3
# The input of this script ends with the program, even if that is killed.
_GUARD = 'read -r _; kill -9 "$1"; sleep 1; rm -rf "$2"'


class Node:
    """A node on free ports of this machine, with its data in a temporary folder. It ends with the program."""

    url: str
    """The address for a client or an adapter."""

    def __init__(self, binary: str | os.PathLike[str] | None = None) -> None:
        """Starts `binary`, `$STARLING_BINARY`, or `starling` from the `PATH`. Returns once it is ready."""
        named = os.fspath(binary or os.environ.get("STARLING_BINARY") or "starling")
        program = shutil.which(named)
        if program is None:
            raise FileNotFoundError(
                f"there is no program {named}: set STARLING_BINARY to the path of starling"
            )
        for _ in range(_STARTS):
            failure = self._start(program)
            if failure is None:
                return
        raise RuntimeError(f"{program} has not started:\n{failure}")

    def _start(self, program: str) -> str | None:
        """Returns the node's log if it has failed."""
        folder = Path(tempfile.mkdtemp(prefix="starling-"))
        http, peer = _free_addresses()
        self.url = f"http://{http}"
        command = [program, "server", "--http", http, "--peer", peer, "--data-dir", str(folder / "data")]
        # Settings for a real node must not let this one join its cluster.
        environment = {name: text for name, text in os.environ.items() if not name.startswith("STARLING_")}
        with (folder / "log").open("wb") as log:
            process = subprocess.Popen(
                command, env=environment, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self._stop = weakref.finalize(process, _stop, [_guard(process, folder), process], folder, os.getpid())
        if _becomes_ready(process, self.url):
            return None
        failure = (folder / "log").read_text(errors="replace")
        self._stop()
        return failure

    def clear(self) -> None:
        """Deletes the keys of all buckets. Their properties stay, because applications set them only once."""
        with Client(self.url, timeout=_START_SECONDS) as db:
            for name in db.request("GET", "/v1/buckets?all=true").json()["buckets"]:
                db.bytes(name).clear()

    def stop(self) -> None:
        """Ends the node, and removes its data."""
        self._stop()

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _free_addresses() -> tuple[str, str]:
    with socket.create_server(("127.0.0.1", 0)) as http, socket.create_server(("127.0.0.1", 0)) as peer:
        return f"127.0.0.1:{http.getsockname()[1]}", f"127.0.0.1:{peer.getsockname()[1]}"


def _becomes_ready(process: subprocess.Popen[bytes], url: str) -> bool:
    end = time.monotonic() + _START_SECONDS
    with httpx.Client(trust_env=False) as http:
        while process.poll() is None and time.monotonic() < end:
            try:
                if http.get(f"{url}/readyz").is_success:
                    return True
            except httpx.TransportError:
                pass
            time.sleep(0.02)
    return False


def _guard(node: subprocess.Popen[bytes], folder: Path) -> subprocess.Popen[bytes]:
    """Starts a process that cleans up if the program can't. Its own session keeps Ctrl-C from it."""
    return subprocess.Popen(
        ["sh", "-c", _GUARD, "starling-guard", str(node.pid), folder],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )


def _stop(processes: list[subprocess.Popen[bytes]], folder: Path, owner: int) -> None:
    # A forked child must leave the node to its parent.
    if os.getpid() == owner:
        for process in processes:
            process.kill()
            process.communicate()
        shutil.rmtree(folder, ignore_errors=True)
