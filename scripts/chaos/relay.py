"""A relay in front of the peer ports of a local cluster. It cuts and delays links, without root.

Node N listens at 127.0.0.2, and advertises the same port at 127.0.0.1, where the relay listens. The relay
finds the node that has opened a connection by its process id in FOLDER/node-N/pid. So it works with TLS too.

A cut link behaves like one that drops packets: nothing is refused, and no new connection comes about. Bytes
that were sent on an open connection arrive after the healing, as TCP would repeat them.

    python3 -m chaos.relay FOLDER start | serve | stop | show | heal
    python3 -m chaos.relay FOLDER listen NODE PORT | refuse NODE | nodes | forget NODE
    python3 -m chaos.relay FOLDER cut FROM:TO... | trap NODE TEXT
    python3 -m chaos.relay FOLDER sicken KIND NODE AMOUNT FLAP_MS | sickness KIND NODE | cure [NODE]

A relay between sites has routes in place of nodes. A route is a port through which one site calls one node
of another site. `block` stops the calls of one site, and lets those in the other direction through.

    python3 -m chaos.relay FOLDER route FROM TO PORT TARGET_PORT
    python3 -m chaos.relay FOLDER cut FROM:TO... | block FROM:TO | round-trip FROM:TO MS
"""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from .sickness import Sickness, Sicknesses

FRONT, BACK = "127.0.0.1", "127.0.0.2"
CHUNK_BYTES, QUEUED_CHUNKS = 1 << 16, 256
# The state of an open connection in /proc/net/tcp.
ESTABLISHED = " 01 "

type Link = tuple[int, int]


class RelayError(Exception):
    """The relay does not run, or has refused a command."""


@contextlib.contextmanager
def control_address(folder: Path) -> Iterator[str]:
    """A short name for the control socket. Its whole path may exceed the 108 bytes that an address has."""
    handle = os.open(folder, os.O_PATH)
    try:
        yield f"/proc/self/fd/{handle}/relay"
    finally:
        os.close(handle)


def tell(folder: Path, *words: object) -> str:
    """Has the relay of a folder do a command, and returns what it prints."""
    try:
        with control_address(folder) as address, socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(10)
            connection.connect(address)
            connection.sendall(f"{' '.join(map(str, words))}\n".encode())
            status, _, text = connection.makefile().read().partition("\n")
    except OSError as error:
        raise RelayError(f"the relay does not respond: {error}") from error
    if status != "ok":
        raise RelayError(text)
    return text


def wait_until_up(folder: Path) -> None:
    end = time.monotonic() + 20
    while True:
        try:
            tell(folder, "show")
            return
        except RelayError:
            if time.monotonic() > end:
                raise
            time.sleep(0.02)


def nodes_by_connection(folder: Path) -> dict[tuple[int, int], int]:
    """The node that owns each open connection, by its own port and that of the other end."""
    owners = {}
    for file in folder.glob("node-*/pid"):
        with contextlib.suppress(OSError), os.scandir(f"/proc/{file.read_text().strip()}/fd") as handles:
            for handle in handles:
                with contextlib.suppress(OSError):
                    owners[os.readlink(handle)] = int(file.parent.name.removeprefix("node-"))
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines() if ESTABLISHED in line)
    ports = {f"socket:[{row[9]}]": (int(row[1][-4:], 16), int(row[2][-4:], 16)) for row in rows}
    return {ports[name]: node for name, node in owners.items() if name in ports}


class Origins:
    """Finds the nodes that have opened connections. One look serves all connections that wait for it.

    A look for each connection would take so long on a busy machine that the nodes connect again and again.
    """

    def __init__(self, folder: Path) -> None:
        self.folder, self.lock = folder, asyncio.Lock()
        self.looked_at = 0.0
        self.known: dict[tuple[int, int], int] = {}

    async def find(self, port: int, to_port: int) -> int | None:
        # The kernel's list may skip a connection while it changes.
        for _ in range(2):
            asked_at = time.monotonic()
            async with self.lock:
                if self.looked_at < asked_at:
                    self.looked_at = time.monotonic()
                    self.known = await asyncio.to_thread(nodes_by_connection, self.folder)
                if node := self.known.get((port, to_port)):
                    return node
        return None


class Relay:
    def __init__(self, folder: Path) -> None:
        self.folder, self.origins = folder, Origins(folder)
        self.listeners: dict[int, asyncio.Server] = {}
        self.cuts: set[Link] = set()
        self.sicknesses = Sicknesses(folder)
        # A node is cut off from all others as soon as it sends its text. The text is held back.
        self.traps: dict[int, bytes] = {}
        self.healed = asyncio.Event()
        self.connections: dict[asyncio.Task[None], Link] = {}
        # The number of a site is its place in this list.
        self.sites: list[str] = []
        self.routes: dict[tuple[Link, int], asyncio.Server] = {}
        self.blocks: set[Link] = set()
        self.round_trips_ms: dict[Link, int] = {}

    async def serve(self) -> None:
        """Serves until its socket is deleted, by `stop` or together with the folder."""
        path = self.folder / "relay"
        path.unlink(missing_ok=True)
        with control_address(self.folder) as address:
            await asyncio.start_unix_server(self.control, address)
        path.chmod(0o600)
        inode = path.stat().st_ino
        with contextlib.suppress(FileNotFoundError):
            while path.stat().st_ino == inode:
                await asyncio.sleep(0.5)
        await self.sicknesses.end_all()
        os._exit(0)

    async def control(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            response = f"ok\n{await self.do((await reader.readline()).decode().split())}"
        except (OSError, ValueError) as error:
            response = f"error\n{error}"
        writer.write(response.encode())
        writer.close()

    async def do(self, words: list[str]) -> str:
        match words:
            case ["listen", node, port]:
                if int(node) not in self.listeners:
                    accept = partial(self.accept, int(node), int(port))
                    self.listeners[int(node)] = await asyncio.start_server(accept, FRONT, int(port))
            case ["refuse", node]:
                # Until `listen`, the port behaves like that of a dead process.
                self.listeners.pop(int(node)).close()
            case ["nodes"]:
                return " ".join(map(str, self.listeners))
            case ["cut", *links]:
                self.cuts |= set(map(self.parse_link, links))
            case ["route", caller, site, port, target]:
                self.sites += [name for name in (caller, site) if name not in self.sites]
                return str(await self.route(self.parse_link(f"{caller}:{site}"), int(port), int(target)))
            case ["block", text]:
                self.blocks.add(self.parse_link(text))
            case ["round-trip", text, ms]:
                a, b = self.parse_link(text)
                self.round_trips_ms[a, b] = self.round_trips_ms[b, a] = int(ms)
            case ["sicken", kind, node, amount, flap_ms]:
                sickness = Sickness(kind, int(node), int(amount), int(flap_ms))
                await self.sicknesses.begin(sickness)
                return str(sickness)
            case ["sickness", kind, node]:
                found = (it for it in self.sicknesses.active() if (it.kind, it.node) == (kind, int(node)))
                return next((f"{it.amount} {it.flap_ms}" for it in found), "")
            case ["cure"]:
                await self.sicknesses.end_all()
            case ["cure", node]:
                await self.sicknesses.end([it for it in self.sicknesses.tasks if it.node == int(node)])
            case ["trap", node, text]:
                self.traps[int(node)] = text.encode()
            case ["forget", node]:
                # A machine that is gone repeats no packets, so its bytes don't arrive after the healing.
                for task, link in self.connections.items():
                    if int(node) in link:
                        task.cancel()
            case ["heal"]:
                await self.sicknesses.end_all()
                self.cuts, self.traps = set(), {}
                self.blocks, self.round_trips_ms = set(), {}
                self.healed.set()
                self.healed = asyncio.Event()
            case ["show"]:
                return "".join(f"  {line}\n" for line in self.describe())
            case ["stop"]:
                for listener in *self.listeners.values(), *self.routes.values():
                    listener.close()
                (self.folder / "relay").unlink()
            case _:
                raise ValueError(f"the relay has no command {' '.join(words)}")
        return ""

    def parse_link(self, text: str) -> Link:
        a, b = (self.sites.index(end) if self.sites else int(end) for end in text.split(":"))
        return a, b

    def name(self, end: int) -> str:
        return self.sites[end] if self.sites else f"node-{end}"

    async def route(self, link: Link, port: int, target: int) -> int:
        """Returns the port. With 0, the system chooses one."""

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await self.carry(link, (FRONT, target), reader, writer)

        if (link, target) not in self.routes:
            self.routes[link, target] = await asyncio.start_server(accept, FRONT, port)
        return int(self.routes[link, target].sockets[0].getsockname()[1])

    def describe(self) -> Iterator[str]:
        for a, b in sorted(self.cuts):
            if (b, a) not in self.cuts:
                yield f"{self.name(b)} receives nothing from {self.name(a)}"
            elif a < b:
                yield f"{self.name(a)} and {self.name(b)} can't reach each other"
        yield from map(str, self.sicknesses.active())
        for a, b in sorted(self.blocks):
            yield f"{self.name(a)} can't pull from {self.name(b)}"
        for (a, b), ms in sorted(self.round_trips_ms.items()):
            if a < b and ms > 0:
                yield f"a round trip between {self.name(a)} and {self.name(b)} takes {ms} ms"

    def delay_ms(self, link: Link) -> float:
        of_nodes = sum(self.sicknesses.link_delays_ms.get(node, 0) for node in link)
        return of_nodes + self.round_trips_ms.get(link, 0) / 2

    async def until_open(self, call: Link, *links: Link) -> None:
        while call in self.blocks or not self.cuts.isdisjoint(links):
            await self.healed.wait()

    async def accept(
        self, to: int, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        # A connection of unknown origin could pass a cut, so it is closed.
        origin = await self.origins.find((writer.get_extra_info("peername") or ("", 0))[1], port)
        if origin:
            await self.carry((origin, to), (BACK, port), reader, writer)
        writer.close()

    async def carry(
        self, link: Link, target: tuple[str, int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        task = asyncio.create_task(self.connect(link, target, reader, writer))
        self.connections[task] = link
        await asyncio.gather(task, return_exceptions=True)
        del self.connections[task]
        writer.close()

    async def connect(
        self, link: Link, target: tuple[str, int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        there, back = Direction(self, link, link), Direction(self, link, (link[1], link[0]))
        tasks = [asyncio.create_task(there.receive(reader))]
        try:
            tasks.append(asyncio.create_task(self.until_open(link, there.link, back.link)))
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if not tasks[1].done():
                return
            node_reader, node_writer = await asyncio.open_connection(*target)
            with contextlib.closing(node_writer):
                tasks.append(asyncio.create_task(back.receive(node_reader)))
                await asyncio.gather(there.deliver(node_writer), back.deliver(writer))
        finally:
            for task in tasks:
                task.cancel()


class Direction:
    """One direction of a connection. An empty chunk is its end, which a cut holds back too."""

    def __init__(self, relay: Relay, call: Link, link: Link) -> None:
        """The connection was opened in the direction `call`. These bytes flow in the direction `link`."""
        self.relay, self.call, self.link = relay, call, link
        self.chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(QUEUED_CHUNKS)

    async def receive(self, reader: asyncio.StreamReader) -> None:
        relay, sender = self.relay, self.link[0]
        while True:
            try:
                chunk = await reader.read(CHUNK_BYTES)
            except OSError:
                chunk = b""
            if sender in relay.traps and relay.traps[sender] in chunk:
                others = set(relay.listeners) - {sender}
                relay.cuts |= {link for other in others for link in ((sender, other), (other, sender))}
            await self.chunks.put((time.monotonic() + relay.delay_ms(self.link) / 1000, chunk))
            if not chunk:
                return

    async def deliver(self, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while True:
                due, chunk = await self.chunks.get()
                if (left := due - time.monotonic()) > 0 and self.relay.delay_ms(self.link):
                    with contextlib.suppress(TimeoutError):
                        await asyncio.wait_for(self.relay.healed.wait(), left)
                await self.relay.until_open(self.call, self.link)
                if not chunk:
                    return
                writer.write(chunk)
                await writer.drain()


def main(folder: Path, words: list[str]) -> None:
    if words == ["serve"]:
        asyncio.run(Relay(folder).serve())
    elif words == ["start"]:
        with (folder / "relay.log").open("a") as log:
            command = [sys.executable, "-B", "-P", "-m", "chaos.relay", str(folder), "serve"]
            subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        wait_until_up(folder)
    else:
        print(tell(folder, *words), end="")


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), sys.argv[2:])
    except RelayError as error:
        sys.exit(f"error: {error}")
