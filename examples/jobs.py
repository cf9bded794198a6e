"""A queue of jobs for many workers: each job runs once, as long as no node and no worker fails.

A worker claims a job by writing a key that must not exist yet (`If-None-Match: *`). All such writes of a key
meet in one place, so one worker wins. If the answer to a claim is lost, the worker sends it again with the
same `Idempotency-Key`. A 412 then does not prove that the first claim has failed, so the worker runs the job.

During a failure two workers may both run a job, so jobs must tolerate running twice.

    python3 examples/jobs.py http://127.0.0.1:7070 http://127.0.0.1:7080 http://127.0.0.1:7090
"""

import json
import secrets
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import Request, urlopen

NODES = sys.argv[1:] or ["http://127.0.0.1:7070"]
# Claims stay, so each run needs jobs of its own.
RUN = secrets.token_hex(4)
JOBS = [f"{RUN}-{number:03}" for number in range(100)]
WORKERS = 8


def put(node: str, path: str, body: bytes, headers: dict[str, str]) -> bool:
    """Stores a value, with retries. Returns false only if it was certainly not stored."""
    is_in_doubt = False
    for attempt in range(5):
        time.sleep(0.2 * attempt)
        try:
            with urlopen(Request(node + path, body, headers, method="PUT"), timeout=10):
                return True
        except HTTPError as error:
            if error.code not in (429, 503, 504):
                return is_in_doubt
            is_in_doubt |= json.load(error).get("maybe_applied", True)
        except OSError, HTTPException:
            # No answer, or only a part of one.
            is_in_doubt = True
    sys.exit(f"{node} does not store {path}")


def claim(worker: int, job: str) -> bool:
    headers = {"If-None-Match": "*", "Idempotency-Key": f"{job}-by-{worker}", "Content-Type": "text/plain"}
    return put(NODES[worker % len(NODES)], f"/v1/kv/claims/{job}", str(worker).encode(), headers)


def work(worker: int) -> list[str]:
    """Goes through all jobs and runs those that it claims; returns them."""
    return [job for job in JOBS if claim(worker, job)]


def main() -> None:
    with ThreadPoolExecutor(WORKERS) as workers:
        done = Counter(job for jobs in workers.map(work, range(WORKERS)) for job in jobs)
    print(json.dumps({"jobs": len(done), "runs": sum(done.values())}))


if __name__ == "__main__":
    main()
