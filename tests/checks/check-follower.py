"""Runs `starling backup follow`, checks the series that alerts and runbooks use, and saves a scrape."""

import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

BUCKET = "followed"
WAIT_SECONDS = 60
# The name, the labels, and the lowest and highest value of a healthy follower.
EXPECTED: list[tuple[str, dict[str, str], float, float]] = [
    ("starling_history_behind_seconds", {"bucket": BUCKET}, 0, 15),
    ("starling_history_buckets", {}, 1, 1),
    ("starling_history_failures_total", {"side": "cluster"}, 0, float("inf")),
    ("starling_history_failures_total", {"side": "target"}, 0, 0),
]


def problems(scrape: str) -> list[str]:
    samples = [sample for family in text_string_to_metric_families(scrape) for sample in family.samples]
    missing = [
        f"the follower has no {name}{labels} between {low} and {high}"
        for name, labels, low, high in EXPECTED
        if not any((one.name, one.labels) == (name, labels) and low <= one.value <= high for one in samples)
    ]
    # Most alerts and panels of the nodes don't select a job.
    foreign = [one.name for one in samples if not one.name.startswith("starling_history_")]
    return missing + [f"{name} could be taken for a metric of a node" for name in foreign]


def healthy_scrape(follower: subprocess.Popen[bytes], address: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + WAIT_SECONDS
    while follower.poll() is None:
        try:
            with opener.open(f"http://{address}/metrics", timeout=10) as response:
                scrape: str = response.read().decode()
            wrong = problems(scrape)
        except OSError as error:
            wrong = [f"can't scrape the follower: {error}"]
        if not wrong:
            return scrape
        if time.monotonic() > deadline:
            sys.exit("\n".join(wrong))
        time.sleep(0.2)
    sys.exit(f"the follower has ended with the code {follower.returncode}")


def main() -> None:
    if len(sys.argv) != 5:
        sys.exit(f"usage: {sys.argv[0]} BINARY NODE METRICS_ADDRESS SCRAPE")
    binary, node, address, output = sys.argv[1:]
    os.environ["STARLING_NODE"] = node
    for command in (["bucket", "set", BUCKET, "--changes", "true"], ["put", BUCKET, "key", "value"]):
        subprocess.run([binary, *command], check=True, stdout=subprocess.DEVNULL)
    with tempfile.TemporaryDirectory() as target, tempfile.TemporaryDirectory() as work:
        options = ["--bucket", BUCKET, "--metrics", address, "--work-dir", work]
        with subprocess.Popen([binary, "backup", "follow", target, *options]) as follower:
            try:
                Path(output).write_text(healthy_scrape(follower, address), "utf-8")
                follower.terminate()
                if follower.wait(WAIT_SECONDS) != 0:
                    sys.exit(f"after SIGTERM, the follower has ended with the code {follower.returncode}")
            finally:
                follower.kill()


if __name__ == "__main__":
    main()
