"""The parts of scripts/chaos.sh that need no cluster. Run with scripts/ in PYTHONPATH."""

import contextlib
import io
import itertools
import os
import random
import shlex
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

from chaos import arguments, disks, operators
from chaos.__main__ import ANOMALY, NOT_PROVED, SOUND, Run
from chaos.faults import FAULTS, Weight
from chaos.scenarios import SCENARIOS
from chaos.schedule import Round, rounds


def first_rounds(seed: int, count: int = 200) -> list[Round]:
    return list(itertools.islice(rounds(seed, list(FAULTS)), count))


class Schedule(unittest.TestCase):
    def test_a_seed_repeats_the_schedule(self) -> None:
        self.assertEqual(first_rounds(1), first_rounds(1))
        self.assertNotEqual(first_rounds(1), first_rounds(2))

    def test_each_fault_is_played_before_any_is_repeated(self) -> None:
        self.assertCountEqual([it.blows[0].fault.name for it in first_rounds(1, len(FAULTS))], FAULTS)

    def test_a_round_loses_at_most_one_copy(self) -> None:
        for first, *others in (it.blows for it in first_rounds(1)):
            self.assertTrue(all(it.fault.weight is Weight.SHORT for it in others))
            self.assertFalse(others and first.fault.name in ("snapshot", "flip"))

    def test_the_printed_command_means_the_same_run(self) -> None:
        for line in (
            "",
            "--faults disk,link --duration 2m",
            "--faults none",
            "--scenario two-disks -- --rate 5",
        ):
            given = arguments.parse(shlex.split(line))
            again = arguments.parse(shlex.split(given.command(given.faults).partition(arguments.COMMAND)[2]))
            self.assertEqual(again.command(again.faults), given.command(given.faults))
            self.assertEqual(again.faults, given.faults)

    def test_half_of_the_runs_have_four_threads_unless_the_environment_has_a_number(self) -> None:
        for option, values in ("--seed", ["7", "8"]), ("--scenario", list(SCENARIOS)):
            runs = [arguments.parse([option, value]) for value in values]
            with mock.patch.dict(os.environ, clear=True):
                self.assertEqual([it.threads() for it in runs].count("4"), len(runs) // 2)
                os.environ["TOKIO_WORKER_THREADS"] = "2"
                self.assertEqual({it.threads() for it in runs}, {"2"})

    def test_an_old_binary_that_is_not_starling_is_rejected(self) -> None:
        for file in "", "missing", sys.executable:
            with self.assertRaises(SystemExit), contextlib.redirect_stderr(io.StringIO()) as error:
                arguments.parse(["--old-binary", file])
            self.assertIn("argument --old-binary: ", error.getvalue())

    def test_the_manual_names_all_faults_and_scenarios(self) -> None:
        manual = (Path(__file__).parents[2] / "docs/verify.md").read_text()
        self.assertEqual([name for name in (*FAULTS, *SCENARIOS) if f"`{name}`" not in manual], [])


class Disks(unittest.TestCase):
    def test_a_power_cut_keeps_only_what_was_synced_and_a_full_disk_takes_no_write(self) -> None:
        program = "import os; f = os.open('log', os.O_WRONLY | os.O_CREAT); "
        program += "os.write(f, b'synced'); os.fdatasync(f); os.write(f, b' and more'); "
        program += "os.fsync(os.open('.', os.O_RDONLY)); os.fsync(os.open('new', os.O_WRONLY | os.O_CREAT))"
        with tempfile.TemporaryDirectory(" with spaces") as folder:
            self.assertIsNone(disks.build_library(Path(folder) / "missing", Path(sys.executable)))
            library = disks.build_library(Path(folder), Path(sys.executable))
            assert library
            disk, left = disks.Disk(Path(folder)), set()
            variables = {**os.environ, **disk.variables(library)}
            for seed in range(5):
                disk.wipe()
                disk.data.mkdir()
                subprocess.run([sys.executable, "-c", program], cwd=disk.data, env=variables, check=True)
                disk.cut_power(random.Random(seed))
                self.assertEqual(disk.files(), [disk.data / "log"], "the new file's folder was not synced")
                left.add((disk.data / "log").read_text())
            disk.full.touch()
            run = subprocess.run(
                [sys.executable, "-c", program], cwd=disk.data, env=variables, capture_output=True
            )
        self.assertIn(b"No space left on device", run.stderr)
        self.assertEqual(min(left), "synced")
        self.assertTrue(all("synced and more".startswith(text) for text in left))


class StuckStatus(unittest.TestCase):
    """No real cluster shows these statuses on demand, so a stand-in does, with a clock that jumps."""

    def settle(self, why: str, advice: list[dict[str, str]]) -> tuple[operators.Operator, mock.Mock]:
        verdict = {"code": "odd", "sentence": "Something is odd.", "why": why, "advice": advice}
        lab = mock.Mock(members={1})
        lab.ended.return_value, lab.command.return_value = [], (True, "")
        lab.view.return_value = {"transition": None, "verdict": verdict}
        operator = operators.Operator(lab)
        with mock.patch("chaos.operators.time") as time, contextlib.redirect_stdout(io.StringIO()):
            time.monotonic.side_effect = itertools.count()
            self.assertFalse(operator.settle())
        return operator, lab

    def test_a_situation_has_to_end_by_itself_within_a_minute(self) -> None:
        operator, _ = self.settle("It is being copied. This ends by itself.", [])
        self.assertIn("has lasted for a minute", operator.findings[0])

    def test_only_advice_that_applies_is_followed_and_a_loss_is_a_finding(self) -> None:
        conditional = {"label": "It is gone for good", "command": "starling cluster abort"}
        loss = {"label": "Do", "command": "starling cluster repair --accept-loss"}
        operator, lab = self.settle("", [conditional, loss])
        self.assertEqual(
            {it.args for it in lab.command.call_args_list}, {(1, "cluster", "repair", "--accept-loss")}
        )
        self.assertIn("advises a loss", operator.findings[0])
        self.assertIn("has not recovered", operator.findings[-1])


class Verdict(unittest.TestCase):
    def code(self, *reports: tuple[str | None, bool], doubts: tuple[str, ...] = ()) -> int:
        """Each report has an anomaly or none, and may have met an accepted loss."""
        run = Run(mock.Mock(), arguments.parse([]))
        for anomaly, is_after_a_loss in reports:
            report: dict[str, Any] = {"summary": "", "doubts": doubts, "repaired_by_reads": 0}
            run.take({**report, "anomalies": {anomaly: 1} if anomaly else {}}, is_after_a_loss)
        return run.verdict()[0]

    def test_an_accepted_loss_excuses_lost_writes_but_nothing_later(self) -> None:
        self.assertEqual(self.code(("lost-write", False)), ANOMALY)
        self.assertEqual(self.code(("lost-write", True), (None, False)), SOUND)
        self.assertEqual(self.code(("lost-write", True), ("stale-read", False)), ANOMALY)
        self.assertEqual(self.code(("unknown-value", True), (None, False)), ANOMALY)
        self.assertEqual(self.code((None, False), doubts=("too few operations",)), NOT_PROVED)


if __name__ == "__main__":
    unittest.main()
