"""One run of scripts/chaos.sh. The first argument is the binary of starling."""

import contextlib
import itertools
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from . import disks, packets, schedule, sites
from .arguments import GRACE_SECONDS, Arguments, parse
from .faults import PRELOADED
from .lab import ALL_NODES, FOUNDERS, Lab, NotProvedError
from .nodes import NoPortsError
from .operators import Operator
from .relay import RelayError
from .scenarios import SCENARIOS
from .verifier import Verifier, WrongUsageError

SOUND, ANOMALY, WRONG_USAGE, NOT_PROVED, INTERRUPTED = 0, 1, 2, 4, 130
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP

# An accepted loss explains all anomalies of `verify` except these. A second run then has to find none.
NEVER_ALLOWED = frozenset({"unknown-value", "failed-write-shown", "replicas-differ", "wrong-result"})

# `verify` needs some successful operations, whatever the faults do.
CALM_SECONDS = 4

# The part of the grace time that is kept for `verify`, and the length of its run after an accepted loss.
# `verify` draws its operations at random, and needs ten of each kind. A short run may draw too few.
JUDGING_SECONDS, SECOND_RUN_SECONDS = 120, 24


def playable_faults(lab: Lab, chosen: list[str]) -> list[str]:
    """Prepares the faults that need it. Names and leaves out those that this machine can't play."""
    missing: dict[str, str] = {}
    if "loss" in chosen and (needed := packets.enter_namespace()):
        missing["loss"] = needed
    if preloaded := [name for name in chosen if name in PRELOADED]:
        lab.library = disks.build_library(lab.folder, lab.binary)
        missing |= (
            {}
            if lab.library
            else dict.fromkeys(preloaded, "a C compiler, and a temporary folder that may hold programs")
        )
    for name, needed in missing.items():
        print(f"left out: {name}, which needs {needed}")
    if chosen and missing.keys() == set(chosen):
        raise NotProvedError("this machine can play none of the faults")
    return [name for name in chosen if name not in missing]


class Run:
    def __init__(self, lab: Lab, arguments: Arguments, other_sites: Sequence[Lab] = ()) -> None:
        self.lab, self.arguments, self.operator = lab, arguments, Operator(lab)
        self.labs, self.operators = [lab, *other_sites], [self.operator, *map(Operator, other_sites)]
        self.faults = arguments.faults
        self.anomalies: list[str] = []
        self.doubts: list[str] = []
        self.summary = ""

    def make(self) -> None:
        lab, operator, arguments = self.lab, self.operator, self.arguments
        self.faults = playable_faults(lab, self.faults)
        print(f"playing: {arguments.command(self.faults)}", flush=True)
        self.start_clusters()
        nodes = ALL_NODES if {"join", "leave"} & set(self.faults) else FOUNDERS
        verifier = Verifier(self.labs, nodes, arguments.seconds + GRACE_SECONDS, arguments.for_verify)
        verifier.wait_until_it_runs()
        for site in self.labs:
            ports = ", ".join(f"node-{node} (port {site.http_port(node)})" for node in nodes)
            site.say(f"verify runs on {ports}")
        try:
            self.play()
        except (NotProvedError, RelayError) as error:
            # The operations so far may still show an anomaly.
            self.doubts.append(str(error))
            for site in self.labs:
                with contextlib.suppress(RelayError):
                    site.mend()
        signal.alarm(JUDGING_SECONDS)
        if verifier.has_ended():
            self.doubts.append("verify has ended before the faults did")
        verifier.stop()
        self.take(verifier.report(), is_after_a_loss=operator.has_accepted_loss)
        if operator.has_accepted_loss and not self.doubts:
            lab.say("a loss was accepted, so verify runs once more, with new keys")
            again = Verifier(
                [lab], sorted(lab.members), SECOND_RUN_SECONDS, arguments.for_verify, "-after-loss"
            )
            self.take(again.report(), is_after_a_loss=False)
        for each in self.operators:
            each.revive()

    def start_clusters(self) -> None:
        for operator in self.operators:
            operator.lab.library = self.lab.library
            operator.lab.start_cluster()
            operator.prepare()
            operator.settle_before()
        if self.arguments.sites:
            sites.connect(self.labs)

    def play(self) -> None:
        operator, arguments = self.operator, self.arguments
        operator.wait(CALM_SECONDS)
        if arguments.scenario:
            SCENARIOS[arguments.scenario][0](operator)
            self.lab.say("the faults end")
            self.lab.mend()
        elif not schedule.play(self.operators, arguments.seed, self.faults, arguments.seconds):
            return
        if all(each.settle() for each in self.operators):
            for lab in self.labs:
                lab.say("the cluster is healthy")
            operator.wait(CALM_SECONDS)

    def take(self, report: dict[str, Any], is_after_a_loss: bool) -> None:
        """Adds a report of `verify` to the verdict."""
        anomalies = set(report["anomalies"])
        if anomalies & NEVER_ALLOWED or (anomalies and not is_after_a_loss):
            self.anomalies.append(report["summary"].removeprefix("Anomaly: "))
        if report["repaired_by_reads"]:
            self.operator.find(
                "replicas agreed only after a read, although hints and anti-entropy had the time"
            )
        if not is_after_a_loss:
            self.doubts += report["doubts"]
            self.summary = report["summary"]

    def look_for_panics(self) -> None:
        for operator, node in itertools.product(self.operators, ALL_NODES):
            for line in [line for line in operator.lab.log(node) if "panicked" in line][:1]:
                operator.find(f"node-{node} has panicked: {line}")

    def verdict(self) -> tuple[int, list[str]]:
        """The exit code, and the lines to print."""
        findings = [it.lab.with_site(finding) for it in self.operators for finding in it.findings]
        if findings or self.anomalies:
            return ANOMALY, [f"Anomaly: {finding}" for finding in findings + self.anomalies]
        if self.doubts:
            return NOT_PROVED, [f"Not proved: {self.doubts[0]}."]
        if self.operator.has_accepted_loss:
            return SOUND, [
                "Sound: the operator accepted a loss, and the cluster showed no anomaly after that."
            ]
        return SOUND, [self.summary]


def keep_evidence(labs: Sequence[Lab], folder: Path) -> None:
    folder /= time.strftime("%Y%m%d-%H%M%S-") + labs[0].folder.name.rsplit("-", 1)[1]
    try:
        folder.mkdir(parents=True)
        for lab, pattern in itertools.product(labs, ("*.log", "history*.jsonl", "report*")):
            (folder / lab.site).mkdir(exist_ok=True)
            for file in lab.folder.glob(pattern):
                shutil.copy(file, folder / lab.site if file.suffix == ".log" else folder)
        has_history = (folder / "history.jsonl").exists()
        print(f"The logs {'and the history ' if has_history else ''}are in {folder}")
    except OSError as error:
        print(f"The logs and the history can't be kept: {error}")


def out_of_time(*_: object) -> None:
    raise NotProvedError("the run has reached its deadline")


def main(binary: Path, arguments: Arguments) -> int:
    for number in STOP_SIGNALS:
        # Under `nohup`, SIGHUP stays ignored.
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    signal.signal(signal.SIGALRM, out_of_time)
    signal.alarm(arguments.seconds + GRACE_SECONDS - JUDGING_SECONDS)
    with contextlib.ExitStack() as stack:
        labs = [
            stack.enter_context(Lab(binary, site, arguments.old_binary, arguments.threads()))
            for site in arguments.sites or [""]
        ]
        run, is_interrupted = Run(labs[0], arguments, labs[1:]), False
        try:
            run.make()
        except (NotProvedError, NoPortsError, RelayError) as error:
            run.doubts.append(str(error))
        except KeyboardInterrupt:
            run.doubts.insert(0, "the run was interrupted")
            is_interrupted = True
        finally:
            signal.alarm(0)
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_IGN)
        for lab in labs:
            lab.end_processes()
        run.look_for_panics()
        code, lines = run.verdict()
        code = INTERRUPTED if is_interrupted and code != ANOMALY else code
        if arguments.keep or (code in (ANOMALY, NOT_PROVED) and labs[0].children):
            keep_evidence(labs, arguments.keep or Path(__file__).resolve().parents[2] / ".starling/chaos")
        print(*lines, f"Repeat it with: {arguments.command(run.faults)}", sep="\n")
        return code


if __name__ == "__main__":
    try:
        sys.exit(main(Path(sys.argv[1]), parse(sys.argv[2:])))
    except WrongUsageError as error:
        print(error, file=sys.stderr)
        sys.exit(WRONG_USAGE)
    except KeyboardInterrupt, BrokenPipeError:
        sys.exit(INTERRUPTED)
