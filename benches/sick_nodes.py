#!/usr/bin/env python3
"""Sends requests at a fixed rate through the healthy nodes, while one node is sick, paused or dead.

That node is the first replica of the busy keys, and leads the exact bucket. With --etcd, etcd gets the same
faults at its leader and at a follower. Times are in milliseconds. benches/README.md explains the tables.
"""

import argparse
import resource
import shutil
import signal
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import closing
from pathlib import Path

from sick import timeline
from sick.etcd import Etcd
from sick.load import Sample, run_load
from sick.report import ONSET_SECONDS, cells, print_kinds, print_table
from sick.starling import Starling
from sick.store import FAULTS, MOST_NODES, SetUpError, Store


def program(text: str) -> Path:
    found = shutil.which(text) or shutil.which(f"./{text}")
    if not found:
        raise argparse.ArgumentTypeError(f"{text} is not an executable")
    return Path(found).resolve()


def fault_list(text: str) -> list[str]:
    for name in text.split(","):
        if name not in FAULTS:
            raise argparse.ArgumentTypeError(f"there is no fault '{name}'; choose from: {', '.join(FAULTS)}")
    return text.split(",")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("binary", type=program, help="a release build")
    add("--etcd", type=program, metavar="PROGRAM", help="also measure this etcd")
    add("--faults", type=fault_list, default=FAULTS, metavar="LIST", help=f"some of: {', '.join(FAULTS)}")
    add("--nodes", type=int, choices=range(3, MOST_NODES + 1), default=3, help="of each store (%(default)s)")
    add("--rate", type=int, default=20, help="requests a second of each kind (%(default)s)")
    add("--seconds", type=int, default=11, help="the length of each fault (%(default)s)")
    add("--chart", type=Path, metavar="FILE", help="instead of the tables, draw the README's chart as SVG")
    arguments = parser.parse_args()
    if arguments.chart and not arguments.chart.parent.is_dir():
        parser.error(f"there is no folder {arguments.chart.parent}")
    if not 1 <= arguments.rate <= 200:
        parser.error("--rate takes 1 to 200")
    if arguments.seconds <= ONSET_SECONDS:
        parser.error(f"--seconds must be more than {ONSET_SECONDS}")
    return arguments


def measure(store: Store, role: str, arguments: argparse.Namespace) -> dict[str, list[str]]:
    """Prints a table for each fault, and returns its last row."""
    samples: dict[str, list[Sample]] = {}
    for fault in "none", *arguments.faults:
        if fault.endswith("slow-read") and not store.can_read_slowly:
            continue
        faulty, workload, ports = store.warmed_up(role, arguments.rate)
        with store.with_fault(fault, faulty):
            samples[fault] = run_load(workload, ports, arguments.rate, arguments.seconds)
        print_kinds(f"{fault}: {role}", list(workload), samples[fault], samples["none"])
    return {fault: cells(measured, samples["none"]) for fault, measured in samples.items()}


def started_roles(arguments: argparse.Namespace) -> Generator[tuple[Store, str]]:
    """Runs one store after the other, and yields it with each role of its faulty node."""
    for kind, binary in (Starling, arguments.binary), (Etcd, arguments.etcd):
        if not binary:
            continue
        with tempfile.TemporaryDirectory(prefix="starling-sick-") as folder:
            store = kind(binary, Path(folder), arguments.nodes)
            with store.started():
                for role in store.roles:
                    yield store, role


def print_tables(roles: Iterator[tuple[Store, str]], arguments: argparse.Namespace) -> None:
    rows: dict[str, list[list[str]]] = {}
    for store, role in roles:
        for fault, row in measure(store, role, arguments).items():
            rows.setdefault(fault, []).append([f"{fault}: {role}", *row])
    print_table("all requests", [row for of_fault in rows.values() for row in of_fault])


def write_chart(roles: Iterator[tuple[Store, str]], arguments: argparse.Namespace) -> None:
    runs: dict[str, list[Sample]] = {}
    for store, role in roles:
        runs[role] = timeline.play(store, role, arguments.rate)
        print(f"{role}: {timeline.outcome(runs[role])}", flush=True)
    arguments.chart.write_text(timeline.draw(runs))


def main() -> None:
    arguments = parse_arguments()
    for ending in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(ending, lambda received, _: sys.exit(128 + received))
    # Each waiting request has a connection.
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with closing(started_roles(arguments)) as roles:
        if arguments.chart:
            write_chart(roles, arguments)
        else:
            print_tables(roles, arguments)


if __name__ == "__main__":
    try:
        main()
    except SetUpError as error:
        sys.exit(f"error: {error}")
