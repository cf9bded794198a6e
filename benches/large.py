#!/usr/bin/env python3
"""Measures three real nodes that hold many keys. Prints a JSON line for each result.

The step `load` makes the data set. Each other step begins with a copy of it, whose data files are hard links.
"""

import argparse
import sys
from pathlib import Path

from scaling import volume
from scaling.cluster import StepError, add_cluster_options, empty_cluster, positive
from scaling.dataset import DataSet
from scaling.usage import report


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("binary", type=Path, help="a release build")
    add("data_set", type=Path, metavar="FOLDER", help="the folder of the data set")
    steps = ["load", *volume.STEPS]
    add("steps", choices=steps, nargs="+", metavar="STEP", help=f"any of {', '.join(steps)}")
    add("--keys", type=positive, default=30_000_000, help="the keys that `load` writes (%(default)s)")
    add("--generator", type=Path, help="another build for `starling bench`, to compare releases")
    add_cluster_options(parser)
    parser.set_defaults(timeout=3600)
    arguments = parser.parse_args()
    # Hard links need the same file system.
    arguments.folder = arguments.folder or arguments.data_set.resolve().parent
    return arguments


def main() -> int:
    arguments = parse_arguments()
    data, generator = DataSet(arguments.data_set), (arguments.generator or arguments.binary).resolve()
    for step in arguments.steps:
        with empty_cluster(arguments) as cluster:
            try:
                if step == "load":
                    data.load(cluster, generator, arguments.keys)
                else:
                    volume.STEPS[step](volume.Run(cluster, data, generator))
            except StepError as error:
                report("failed", step=step, error=str(error))
                return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
