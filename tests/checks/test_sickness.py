"""The faults that make a node sick, on small programs. Run with scripts/ in PYTHONPATH."""

import asyncio
import os
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path

from chaos import disks
from chaos.nodes import Process
from chaos.sickness import FOR_EVER_MS, Sickness, Sicknesses

SYNCS = ["os.fsync(opened('1.log'))", "os.fdatasync(opened('1.log'))"]
READS = ["os.pread(opened('1.sst'), 1, 0)", "os.read(opened('1.values'), 1)"]
OTHER_READ = "os.read(opened('clock'), 1)"


async def until(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not holds():
            await asyncio.sleep(0.005)


def is_stopped(process: Process) -> bool:
    return "T (stopped)" in Path(f"/proc/{process.pid}/status").read_text()


class SickNodes(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(" with spaces")))
        self.node = self.folder / "node-1"
        self.node.mkdir()
        library = disks.build_library(self.folder, Path(sys.executable))
        assert library
        self.variables = os.environ | disks.Disk(self.node).variables(library)
        self.sicknesses = Sicknesses(self.folder)
        self.addAsyncCleanup(self.sicknesses.end_all)

    async def asyncSetUp(self) -> None:
        # Otherwise each wait for a process would log a warning.
        asyncio.get_running_loop().set_debug(False)

    def start(self, statement: str) -> Process:
        """Returns when the program has reached the statement."""
        program = f"import os, time; opened = lambda name: os.open(name, os.O_CREAT); print(); {statement}"
        command = [sys.executable, "-u", "-c", program]
        process = subprocess.Popen(command, cwd=self.node, env=self.variables, stdout=subprocess.PIPE)
        self.enterContext(process)
        self.addCleanup(process.kill)
        (self.node / "pid").write_text(str(process.pid))
        assert process.stdout
        process.stdout.readline()
        return process

    async def test_a_disk_holds_only_its_kind_of_call_until_it_is_healed(self) -> None:
        for kind, held, free in ("slow-sync", SYNCS, READS), ("slow-read", READS, SYNCS):
            await self.sicknesses.begin(Sickness(kind, 1, FOR_EVER_MS))
            waiting = list(map(self.start, held))
            for statement in *free, OTHER_READ:
                self.assertEqual(self.start(statement).wait(60), 0)
            await asyncio.sleep(0.2)
            self.assertEqual([process.poll() for process in waiting], [None, None])
            await self.sicknesses.end_all()
            self.assertEqual([process.wait(60) for process in waiting], [0, 0])

    async def test_a_later_delay_replaces_an_earlier_one(self) -> None:
        await self.sicknesses.begin(Sickness("slow-sync", 1, FOR_EVER_MS))
        await self.sicknesses.begin(Sickness("slow-sync", 1, 500))
        begun = time.monotonic()
        self.assertEqual(self.start(SYNCS[0]).wait(60), 0)
        self.assertGreaterEqual(time.monotonic() - begun, 0.5)
        self.assertEqual(
            list(map(str, self.sicknesses.active())), ["each fsync of node-1 takes 500 ms longer"]
        )

    async def test_a_new_relay_frees_the_disks_of_a_killed_one(self) -> None:
        await self.sicknesses.begin(Sickness("slow-sync", 1, FOR_EVER_MS))
        process = self.start(SYNCS[0])
        Sicknesses(self.folder)
        self.assertEqual(process.wait(60), 0)

    async def test_a_flapping_sickness_comes_and_goes(self) -> None:
        await self.sicknesses.begin(Sickness("slow", 1, 70, flap_ms=100))
        for _ in range(2):
            await until(lambda: self.sicknesses.link_delays_ms[1] == 70)
            await until(lambda: self.sicknesses.link_delays_ms[1] == 0)

    async def test_a_starved_process_runs_by_turns_and_is_not_left_stopped(self) -> None:
        process = self.start("time.sleep(600)")
        await self.sicknesses.begin(Sickness("starve", 1, 50))
        await until(lambda: is_stopped(process))
        await until(lambda: not is_stopped(process))
        await until(lambda: is_stopped(process))
        await self.sicknesses.end_all()
        await until(lambda: not is_stopped(process))

    async def test_starvation_ends_with_the_process(self) -> None:
        process = self.start("time.sleep(600)")
        await self.sicknesses.begin(Sickness("starve", 1, 50, flap_ms=100))
        self.assertEqual(len(list(self.sicknesses.active())), 1)
        process.kill()
        process.wait()
        await until(lambda: not list(self.sicknesses.active()))

    async def test_a_process_that_has_ended_is_not_starved(self) -> None:
        process = self.start("pass")
        process.wait()
        await self.sicknesses.begin(Sickness("starve", 1, 50))
        self.assertEqual(list(self.sicknesses.active()), [])
