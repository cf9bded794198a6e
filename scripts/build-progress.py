#!/usr/bin/env python3
"""Prints how far a build of the binary is, from cargo's JSON messages on stdin.

Cargo's own bar counts crates, so it is nearly full while most of the work is left.
"""

import json
import signal
import sys
import time
from threading import Thread

# The large parts by their crates: a name for people, and the per cent of a build's time.
PARTS = {
    "librocksdb_sys": ("RocksDB", 26),
    "starling_protocol": ("the protocols", 6),
    "starling_node": ("the node", 21),
    "starling_http": ("the HTTP API", 6),
    "starling_cli": ("the commands", 10),
}
# About this many other crates and build scripts share the rest of the time.
SMALL_PARTS = 380
REPORT_SECONDS = 30


def describe(built: list[str]) -> str:
    left = [part for crate, part in PARTS.items() if crate not in built]
    small_share = 100 - sum(share for _, share in PARTS.values())
    small_left = small_share * max(0, 1 - len(built) / SMALL_PARTS)
    percent = min(99, 100 - small_left - sum(share for _, share in left))
    names = ", ".join(name for name, _ in left) or "linking"
    return f"about {percent:.0f} % is built. Still to do: {names}"


def read_messages(built: list[str]) -> None:
    for line in sys.stdin:
        if line.startswith('{"reason":"compiler-artifact"'):
            built.append(json.loads(line)["target"]["name"])


def main() -> None:
    begun = time.monotonic()
    built: list[str] = []
    reader = Thread(target=read_messages, args=[built], daemon=True)
    reader.start()
    reader.join(REPORT_SECONDS)
    while reader.is_alive():
        minutes, seconds = divmod(round(time.monotonic() - begun), 60)
        print(f"after {minutes}:{seconds:02}, {describe(built)}", flush=True)
        reader.join(REPORT_SECONDS)


if __name__ == "__main__":
    # Ctrl-C ends the build without a traceback.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    main()
