"""Makes nodes slow instead of dead: their disks, their links or their processors. The relay runs this."""

import asyncio
import contextlib
import os
import signal
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .pidfds import pidfd_open, pidfd_send_signal

# The offsets in a node's file of delays, as in delays.h.
OFFSETS = {"slow-sync": 0, "slow-read": 8}
# A sync with this delay hangs.
FOR_EVER_MS = 10**12
# A starved node runs once in this time, like a container at its limit.
PERIOD_SECONDS = 0.1

DESCRIPTIONS = {
    "slow": "messages from and to node-{node} are {amount} ms late",
    "slow-sync": "each fsync of node-{node} takes {amount} ms longer",
    "slow-read": "each disk read of node-{node} takes {amount} ms longer",
    "starve": "node-{node} is stopped for {amount} % of the time",
}


@dataclass(frozen=True)
class Sickness:
    kind: str
    node: int
    # Milliseconds, or per cent for `starve`. 0 ends a sickness of this kind.
    amount: int
    # If set, the node is sick and healthy by turns, for this long each.
    flap_ms: int = 0

    def __str__(self) -> str:
        text = DESCRIPTIONS[self.kind].format(node=self.node, amount=self.amount)
        if self.amount == FOR_EVER_MS:
            text = f"the fsyncs of node-{self.node} hang"
        return f"{text}, on and off every {self.flap_ms} ms" if self.flap_ms else text


def set_disk_delay(file: Path, kind: str, ms: int) -> None:
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as delays:
        os.pwrite(delays.fileno(), struct.pack("q", ms * 1000), OFFSETS[kind])


async def starve(process: int, percent: int) -> None:
    """Runs until it is cancelled. `process` is a pidfd, so that no later owner of the id gets a signal."""
    while True:
        pidfd_send_signal(process, signal.SIGSTOP)
        try:
            await asyncio.sleep(PERIOD_SECONDS * percent / 100)
        finally:
            pidfd_send_signal(process, signal.SIGCONT)
        await asyncio.sleep(PERIOD_SECONDS * (100 - percent) / 100)


class Sicknesses:
    """The sicknesses of the nodes in FOLDER/node-N. Each is a task, and ends when that is cancelled."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.tasks: dict[Sickness, asyncio.Task[None]] = {}
        self.link_delays_ms: dict[int, int] = {}
        # A relay that was killed has left its delays behind.
        for file in folder.glob("node-*/delays"):
            for kind in OFFSETS:
                set_disk_delay(file, kind, 0)

    async def begin(self, sickness: Sickness) -> None:
        """Replaces the node's earlier sickness of this kind."""
        await self.end([it for it in self.tasks if (it.kind, it.node) == (sickness.kind, sickness.node)])
        if not sickness.amount:
            return
        task = asyncio.create_task(self.play(sickness))
        # Let the task take its first step, so that the caller gets its error.
        await asyncio.sleep(0)
        if task.done():
            task.result()
        self.tasks[sickness] = task

    async def end(self, sicknesses: list[Sickness]) -> None:
        tasks = [self.tasks.pop(sickness) for sickness in sicknesses]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def end_all(self) -> None:
        await self.end(list(self.tasks))

    def active(self) -> Iterator[Sickness]:
        return (sickness for sickness, task in self.tasks.items() if not task.done())

    async def play(self, sickness: Sickness) -> None:
        seconds = sickness.flap_ms / 1000
        # Starvation ends with the process.
        with contextlib.suppress(ProcessLookupError), contextlib.ExitStack() as stack:
            process = None
            if sickness.kind == "starve":
                process = pidfd_open(int((self.folder / f"node-{sickness.node}/pid").read_text()))
                stack.callback(os.close, process)
            while True:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(seconds or None):
                        await (self.delay(sickness) if process is None else starve(process, sickness.amount))
                await asyncio.sleep(seconds)

    async def delay(self, sickness: Sickness) -> None:
        """Runs until it is cancelled."""
        self.set_delay(sickness, sickness.amount)
        try:
            await asyncio.Future[None]()
        finally:
            self.set_delay(sickness, 0)

    def set_delay(self, sickness: Sickness, ms: int) -> None:
        if sickness.kind == "slow":
            self.link_delays_ms[sickness.node] = ms
        else:
            set_disk_delay(self.folder / f"node-{sickness.node}/delays", sickness.kind, ms)
