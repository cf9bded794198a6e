#!/usr/bin/env python3
"""Prints how far a build of the binary is, from cargo's JSON messages on stdin.

Cargo's own bar counts crates, so it is nearly full while most of the work is left.
"""

import json
import signal
import sys
from threading import Thread

# The large parts by their crates: a name for people, and the per cent of a build's time.
PARTS = {
    "librocksdb_sys": ("RocksDB", 20),
    "starling_protocol": ("the protocols", 5),
    "starling_node": ("the node", 16),
    "starling_server": ("the server", 9),
    "starling_backup": ("the backups", 4),
    "starling_cli": ("the commands", 7),
}
# About this many other crates and build scripts share the rest of the time.
SMALL_PARTS = 380
REPORT_SECONDS = 30


def finished_percent(built: list[str]) -> float:
    large = sum(share for crate, (_, share) in PARTS.items() if crate in built)
    small_share = 100 - sum(share for _, share in PARTS.values())
    return large + small_share * min(1, len(built) / SMALL_PARTS)


def estimate(shown: float, built: list[str], report: int) -> float:
    """Goes on at the pace so far while large parts compile, because cargo reports only their end."""
    finished = finished_percent(built)
    # Small crates come first, and are quicker than their share.
    paced = shown + shown / report if "starling_protocol" in built else shown
    left = [share for crate, (_, share) in PARTS.items() if crate not in built]
    return min(99, max(shown, finished, min(paced, finished + sum(left[:2]))))


def read_messages(built: list[str]) -> None:
    for line in sys.stdin:
        if line.startswith('{"reason":"compiler-artifact"'):
            built.append(json.loads(line)["target"]["name"])


def main() -> None:
    built: list[str] = []
    reader = Thread(target=read_messages, args=[built], daemon=True)
    reader.start()
    reader.join(REPORT_SECONDS)
    percent = 0.0
    report = 0
    while reader.is_alive():
        report += 1
        percent = estimate(percent, built, report)
        minutes, seconds = divmod(report * REPORT_SECONDS, 60)
        left = ", ".join(name for crate, (name, _) in PARTS.items() if crate not in built) or "linking"
        print(
            f"after {minutes}:{seconds:02}, about {percent:.0f} % is built. Still to do: {left}", flush=True
        )
        reader.join(REPORT_SECONDS)


if __name__ == "__main__":
    # Ctrl-C ends the build without a traceback.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    main()
