"""Runs `starling verify` beside the faults."""

import json
import signal
import time
from collections.abc import Iterable, Sequence
from typing import Any

from .calls import until
from .lab import Lab, NotProvedError

BUCKETS = ORDINARY_BUCKET, EXACT_BUCKET = "starling-verify", "starling-verify-exact"


class WrongUsageError(Exception):
    """`verify` has refused the arguments after `--`."""


class Verifier:
    def __init__(self, lab: Lab, nodes: Iterable[int], seconds: int, arguments: Sequence[str]) -> None:
        """Returns when the workloads run. They end after so many seconds at the latest."""
        self.lab, self.history = lab, lab.folder / "history.jsonl"
        self.judging = [argument for argument in arguments if argument == "--expect-fresh"]
        own = ["--node", ",".join(map(lab.url, nodes)), "--duration", f"{seconds}s", "--settle", "30s"]
        own += ["--bucket", ORDINARY_BUCKET, "--history", str(self.history)]
        self.process = lab.spawn([lab.binary, "verify", *own, *arguments], lab.folder / "verify.log")
        # The workloads begin once the ordinary bucket has its properties.
        until(lambda: self.process.poll() is not None or lab.bucket(ORDINARY_BUCKET).get("changes"), 60, 0.02)
        lab.began = time.monotonic()
        if self.process.poll() is not None:
            raise (WrongUsageError if self.process.returncode == 2 else NotProvedError)(self.last_words())

    def last_words(self) -> str:
        return "".join((self.lab.folder / "verify.log").read_text(errors="replace").splitlines()[-1:])

    def finish(self) -> tuple[dict[str, Any], str]:
        """Ends the workloads. Returns the report as JSON and as text."""
        self.process.send_signal(signal.SIGINT)
        self.process.wait()
        if not self.history.exists() or self.history.stat().st_size == 0:
            raise NotProvedError(f"verify has failed: {self.last_words()}")
        return json.loads(self.judge("report.json", "--json")), self.judge("report.txt")

    def judge(self, name: str, *arguments: str) -> str:
        file = self.lab.folder / name
        self.lab.spawn(
            [self.lab.binary, "verify", "--check", self.history, *self.judging, *arguments], file
        ).wait()
        return file.read_text()
