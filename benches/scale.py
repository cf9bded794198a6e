#!/usr/bin/env python3
"""Measures clusters of real processes with many nodes or many buckets. Prints a JSON line for each result."""

import argparse
import sys
from pathlib import Path

from scaling import buckets, nodes
from scaling.cluster import StepError, add_cluster_options, empty_cluster, positive
from scaling.usage import report


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="a release build")
    modes = parser.add_subparsers(dest="mode", required=True)

    of_nodes = modes.add_parser("nodes", help="form a cluster, and measure operations on it")
    add = of_nodes.add_argument
    add("size", type=positive, metavar="N", help="the number of founders, at least 3")
    add("steps", choices=nodes.STEPS, nargs="*", metavar="STEP", help="any of %(choices)s (all)")

    of_buckets = modes.add_parser("buckets", help="measure three nodes with more and more buckets")
    add = of_buckets.add_argument
    add("counts", type=positive, nargs="+", metavar="COUNT", help="a number of buckets to measure at")
    add("--kind", choices=buckets.KINDS, default="mix", help="mix: ttl, quota, changes, index, all four")
    add("--keys", type=int, default=0, metavar="K", help="write K keys into each bucket (%(default)s)")
    add("--tokens", type=int, default=1000, help="create this many tokens (%(default)s)")
    add("--pause", type=float, default=0, help="seconds after each measured bucket, so none share work (0)")

    for mode in of_nodes, of_buckets:
        mode.add_argument("--idle-seconds", type=positive, default=12, help="the length of idle samples (12)")
        add_cluster_options(mode)
    arguments = parser.parse_args()
    if arguments.mode == "nodes" and arguments.size < 3:
        of_nodes.error("N must be at least 3")
    if arguments.mode == "buckets" and min(arguments.keys, arguments.tokens, arguments.pause) < 0:
        of_buckets.error("--keys, --tokens and --pause can't be negative")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    with empty_cluster(arguments) as cluster:
        try:
            if arguments.mode == "nodes":
                nodes.run(cluster, arguments.size, arguments.steps or nodes.STEPS, arguments.idle_seconds)
            else:
                buckets.run(cluster, arguments)
        except StepError as error:
            # A transition may still run, and would distort all later steps.
            report("failed", error=str(error))
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
