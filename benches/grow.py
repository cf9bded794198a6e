#!/usr/bin/env python3
"""Grows a cluster of three real nodes and shrinks it again under `starling verify`, while nodes are killed.

Exits with the code of verify. If that is 0 but the run has failed, for example because a transition did not
end, it exits with 4. The logs of a failed run are kept in .starling/grow, or in --keep.
"""

import argparse
import random
import signal
import subprocess
import sys
import time
from pathlib import Path

from local_cluster import ROOT
from scaling.cluster import Cluster, StepError, add_cluster_options, empty_cluster, positive
from scaling.growth import FOUNDERS, Growth
from scaling.usage import false_downs
from scaling.verifying import verifying, wait_until_begun

NOT_PROVED = 4
BEGAN = time.monotonic()


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGAN:7.1f} s  {text}", flush=True)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("binary", type=Path, help="a release build")
    add("--to", type=positive, default=100, help="the largest number of nodes (%(default)s)")
    add("--back-to", type=positive, default=50, help="the number of nodes at the end (%(default)s)")
    add("--rate", type=positive, default=30, help="operations a second of verify (%(default)s)")
    add("--kill-every", type=positive, default=20, help="the mean seconds between kills (%(default)s)")
    add("--settle", type=positive, default=120, help="the seconds for verify's --settle (%(default)s)")
    add("--seed", type=int, default=random.randrange(10**6), help="chooses the nodes to kill and to remove")
    add_cluster_options(parser)
    parser.set_defaults(timeout=600)
    arguments = parser.parse_args()
    if arguments.to <= len(FOUNDERS) or not len(FOUNDERS) <= arguments.back_to <= arguments.to:
        parser.error("--to must be at least 4, and --back-to between 3 and --to")
    return arguments


def change_size(cluster: Cluster, verify: subprocess.Popen[bytes], arguments: argparse.Namespace) -> None:
    wait_until_begun(cluster, verify)
    say("verify runs")
    growth = Growth(cluster, arguments.kill_every, arguments.seed, say)
    try:
        growth.grow_to(arguments.to)
        growth.shrink_to(arguments.back_to)
    except StepError:
        # Verify needs the killed node for its verdict.
        growth.killer.restart_now()
        raise
    growth.end_faults()
    say(f"kills: {growth.killer.kills}, during transitions: {growth.killer.kills_in_transitions}")
    say(f"log lines that declare a running node down: {false_downs(cluster)}")
    if verify.poll() is not None:
        raise StepError("verify has ended early")


def run(cluster: Cluster, arguments: argparse.Namespace) -> int:
    say(f"starting {len(FOUNDERS)} nodes, with --seed {arguments.seed}")
    cluster.form(len(FOUNDERS))
    failure = None
    with verifying(cluster, FOUNDERS, arguments.rate, arguments.settle) as verify:
        try:
            change_size(cluster, verify, arguments)
        except StepError as error:
            failure = error
            say(f"failed: {error}")
        say("waiting for the verdict")
        verify.send_signal(signal.SIGINT)
        code = verify.wait()
    print(f"\n{(cluster.folder / 'verify.log').read_text(errors='replace')}", flush=True)
    if failure:
        print(f"The run has failed: {failure}")
    return NOT_PROVED if code < 0 or (failure and code == 0) else code


def main() -> int:
    arguments = parse_arguments()
    with empty_cluster(arguments) as cluster:
        cluster.keep = arguments.keep or ROOT / ".starling/grow"
        try:
            code = run(cluster, arguments)
        except StepError as error:
            print(f"The run could not begin: {error}")
            return 1
        if code == 0:
            cluster.keep = arguments.keep
        return code


if __name__ == "__main__":
    sys.exit(main())
