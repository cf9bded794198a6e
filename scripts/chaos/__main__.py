"""One run of scripts/chaos.sh. The first argument is the binary of starling."""

import shutil
import signal
import sys
import time
from pathlib import Path
from typing import Any

from . import disks, packets, schedule
from .arguments import GRACE_SECONDS, Arguments, parse
from .lab import ALL_NODES, FOUNDERS, Lab, NotProvedError
from .operators import Operator
from .relay import RelayError
from .scenarios import SCENARIOS
from .verifier import Verifier, WrongUsageError

SOUND, ANOMALY, WRONG_USAGE, NOT_PROVED, INTERRUPTED = 0, 1, 2, 4, 130
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP

# An accepted loss explains all anomalies of `verify` except these.
NEVER_ALLOWED = frozenset({"unknown-value", "failed-write-shown", "replicas-differ"})

# `verify` needs some successful operations, whatever the faults do.
CALM_SECONDS = 3


def playable_faults(lab: Lab, chosen: list[str]) -> list[str]:
    """Prepares the faults that need it. Names and leaves out those that this machine can't play."""
    missing: dict[str, str] = {}
    if "loss" in chosen and (needed := packets.enter_namespace()):
        missing["loss"] = needed
    if power_cuts := [name for name in chosen if name.startswith("power-cut")]:
        lab.library = disks.build_library(lab.folder)
        missing |= {} if lab.library else dict.fromkeys(power_cuts, "a C compiler")
    for name, needed in missing.items():
        print(f"left out: {name}, which needs {needed}")
    if chosen and missing.keys() == set(chosen):
        raise NotProvedError("this machine can play none of the faults")
    return [name for name in chosen if name not in missing]


def run(operator: Operator, arguments: Arguments, faults: list[str]) -> dict[str, Any]:
    """Plays the faults. Prints the report of `verify`, and returns it."""
    lab = operator.lab
    lab.start_cluster()
    operator.prepare()
    operator.settle_before()
    nodes = ALL_NODES if {"join", "leave"} & set(faults) else FOUNDERS
    verifier = Verifier(lab, nodes, arguments.seconds + GRACE_SECONDS, arguments.for_verify)
    lab.say(f"verify runs on {', '.join(f'node-{node} (port {lab.http_port(node)})' for node in nodes)}")
    operator.wait(CALM_SECONDS)
    if arguments.scenario:
        SCENARIOS[arguments.scenario][0](operator)
        lab.say("the faults end")
        lab.mend()
    if (
        arguments.scenario or schedule.play(operator, arguments.seed, faults, arguments.seconds)
    ) and operator.settle():
        lab.say("the cluster is healthy")
    operator.wait(CALM_SECONDS)
    report, text = verifier.finish()
    print(f"\nverify: {text}")
    operator.revive()
    if report["repaired_by_reads"]:
        operator.find("replicas agreed only after a read, although hints and anti-entropy had the time")
    for node in ALL_NODES:
        for line in [line for line in lab.log(node) if "panicked" in line][:1]:
            operator.find(f"node-{node} has panicked: {line}")
    return report


def judge(operator: Operator, report: dict[str, Any], doubt: str | None) -> tuple[int, list[str]]:
    """The exit code, and the lines of the verdict."""
    findings, anomalies = list(operator.findings), set(report.get("anomalies", {}))
    if anomalies & NEVER_ALLOWED or (anomalies and not operator.has_accepted_loss):
        findings.append(report["summary"].removeprefix("Anomaly: "))
    if findings:
        return ANOMALY, [f"Anomaly: {finding}" for finding in findings]
    if doubt or report["doubts"]:
        return NOT_PROVED, [f"Not proved: {doubt or report['doubts'][0]}."]
    if operator.has_accepted_loss:
        return SOUND, [
            "Sound: the cluster has recovered. The operator accepted the loss of the writes that are gone."
        ]
    return SOUND, [report["summary"]]


def keep_evidence(lab: Lab, folder: Path) -> None:
    folder /= time.strftime("%Y%m%d-%H%M%S-") + lab.folder.name.rsplit("-", 1)[1]
    try:
        folder.mkdir(parents=True)
        for pattern in "*.log", "history.jsonl", "report.*":
            for file in lab.folder.glob(pattern):
                shutil.copy(file, folder)
        print(f"The logs and the history are in {folder}")
    except OSError as error:
        print(f"The logs and the history can't be kept: {error}")


def out_of_time(*_: object) -> None:
    raise NotProvedError(f"the run has not ended {GRACE_SECONDS} s after its duration")


def main(binary: Path, arguments: Arguments) -> int:
    for number in STOP_SIGNALS:
        # Under `nohup`, SIGHUP stays ignored.
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    signal.signal(signal.SIGALRM, out_of_time)
    signal.alarm(arguments.seconds + GRACE_SECONDS)
    with Lab(binary) as lab:
        operator, faults, doubt = Operator(lab), arguments.faults, None
        report: dict[str, Any] = {}
        try:
            faults = playable_faults(lab, faults)
            print(f"playing: {arguments.command(faults)}", flush=True)
            report = run(operator, arguments, faults)
        except (NotProvedError, RelayError) as error:
            doubt = str(error)
        finally:
            signal.alarm(0)
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_IGN)
        lab.end_processes()
        code, lines = judge(operator, report, doubt)
        if arguments.keep or (code != SOUND and lab.children):
            keep_evidence(lab, arguments.keep or Path(__file__).resolve().parents[2] / ".starling/chaos")
        print(*lines, f"Repeat it with: {arguments.command(faults)}", sep="\n")
        return code


if __name__ == "__main__":
    try:
        sys.exit(main(Path(sys.argv[1]), parse(sys.argv[2:])))
    except WrongUsageError as error:
        print(error, file=sys.stderr)
        sys.exit(WRONG_USAGE)
    except (KeyboardInterrupt, BrokenPipeError):
        sys.exit(INTERRUPTED)
