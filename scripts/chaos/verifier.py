"""Runs `starling verify` beside the faults."""

import json
import signal
import time
from collections.abc import Sequence
from typing import Any

from .calls import until
from .lab import Lab, NotProvedError

ORDINARY_BUCKET, EXACT_BUCKET = "starling-verify", "starling-verify-exact"
BUCKETS = (
    ORDINARY_BUCKET,
    EXACT_BUCKET,
    "starling-verify-documents",
    "starling-verify-indexed",
    "starling-verify-unique",
)

# Users can't pass these on, because the script depends on them.
OWN_OPTIONS = "--node", "--site", "--duration", "--settle", "--bucket", "--history", "--check", "--json"


class WrongUsageError(Exception):
    """`verify` has refused the arguments after `--`."""


class Verifier:
    def __init__(
        self,
        labs: Sequence[Lab],
        nodes: Sequence[int],
        seconds: int,
        arguments: Sequence[str],
        suffix: str = "",
    ) -> None:
        """Starts the workloads for the given time. The suffix goes into the file names."""
        lab = labs[0]
        self.lab, self.labs, self.suffix = lab, labs, suffix
        self.history, self.log = lab.folder / f"history{suffix}.jsonl", lab.folder / f"verify{suffix}.log"
        self.judging = [argument for argument in arguments if argument == "--expect-fresh"]
        own = ["--node", ",".join(map(lab.url, nodes)), "--duration", f"{seconds}s", "--settle", "30s"]
        own += ["--bucket", ORDINARY_BUCKET, "--history", str(self.history)]
        own += [f"--site={','.join(map(other.url, nodes))}" for other in labs[1:]]
        self.process = lab.spawn([lab.binary, "verify", *own, *arguments], self.log)

    def has_begun(self) -> bool:
        """The workloads begin once the ordinary bucket has its properties, or the last site shares both."""
        if self.lab.site:
            return len(self.labs[-1].pulls()) == 2
        return bool(self.lab.bucket(ORDINARY_BUCKET).get("changes"))

    def wait_until_it_runs(self) -> None:
        until(lambda: self.has_ended() or self.has_begun(), 60, 0.02)
        for lab in self.labs:
            lab.began = time.monotonic()
            lab.shared_buckets = list(lab.pulls()) if lab.site else []
        if self.has_ended():
            raise (WrongUsageError if self.process.returncode == 2 else NotProvedError)(self.last_words())

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def last_words(self) -> str:
        return "".join(self.log.read_text(errors="replace").splitlines()[-1:])

    def stop(self) -> None:
        self.process.send_signal(signal.SIGINT)

    def report(self) -> dict[str, Any]:
        """Waits for the end. Prints the report, and returns it as JSON."""
        self.process.wait()
        if not self.history.exists():
            raise NotProvedError(f"verify has failed: {self.last_words()}")
        print(f"\nverify: {self.judge('txt')}", flush=True)
        return dict(json.loads(self.judge("json", "--json")))

    def judge(self, extension: str, *arguments: str) -> str:
        file = self.lab.folder / f"report{self.suffix}.{extension}"
        command = [str(self.lab.binary), "verify", "--check", str(self.history), *self.judging, *arguments]
        self.lab.spawn(command, file).wait()
        return file.read_text()
