"""A queue of jobs with leases: the job of a dead worker is taken again, and each job is finished once.

An index finds the open jobs that are due. A worker takes one by moving its due time to the end of the lease.
Each write of a job replaces the entry that the worker has seen, so a worker that has lost its job can't
finish it.

Needs: an exact bucket with an index, and workers whose clocks differ by much less than a lease.
Gives up: a job can run more than once, if its worker dies or is late.

    ./scripts/example.sh leases
"""

import contextlib
import random
import secrets
import sys
import time
from collections.abc import Iterator
from typing import Any

import starling

type Job = dict[str, Any]
type Lease = starling.Present[Job]

# Workers choose among this many of the oldest jobs, so that they don't all compete for the first one.
CANDIDATES = 16


class Queue:
    def __init__(self, db: starling.Client, name: str) -> None:
        self.name = name
        self.bucket: starling.Bucket[Job, None] = db.json("leased-jobs")
        self.bucket.configure(exact=True, indexes={"by-due": {"fields": ["/queue", "/state", "/due"]}})

    def add(self, job_id: str, task: str, delay_seconds: float = 0) -> None:
        """Adds a job, unless its id is known. After an error, call it again with the same id."""
        job = {"queue": self.name, "state": "open", "due": time.time() + delay_seconds, "task": task}
        with contextlib.suppress(starling.Conflict):
            self.bucket.create(f"{self.name}/{job_id}", job)

    def take(self, worker: str, seconds: float) -> Lease | None:
        """Leases a job that is due for this long. Returns `None` if there is none."""
        for job in self._due_jobs():
            leased = {**job.value, "worker": worker, "due": time.time() + seconds}
            with contextlib.suppress(starling.Conflict):  # Another worker was faster.
                return self.bucket.put(job.key, leased, replaces=job)
        return None

    def extend(self, lease: Lease, seconds: float) -> Lease | None:
        """Returns a lease that lasts this long from now, or `None` if another worker has taken the job."""
        with contextlib.suppress(starling.Conflict):
            return self.bucket.put(lease.key, {**lease.value, "due": time.time() + seconds}, replaces=lease)
        return None

    def finish(self, lease: Lease) -> bool:
        """Returns false if another worker has taken the job. The record stays for a day."""
        try:
            self.bucket.put(lease.key, {**lease.value, "state": "done"}, replaces=lease, ttl="1d")
            return True
        except starling.Conflict:
            return False

    def _due_jobs(self) -> Iterator[starling.Present[Job]]:
        now, cursor = time.time(), None
        while True:
            page = self.bucket.find_page(
                "by-due", self.name, "open", end=now, limit=CANDIDATES, cursor=cursor
            )
            yield from random.sample(page.entries, len(page))
            if page.next is None:
                return
            cursor = page.next


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    queue = Queue(starling.Client(nodes), f"mails-{secrets.token_hex(4)}")
    queue.add("1", "send the invoice")
    queue.add("2", "send a reminder", delay_seconds=3600)

    ada = queue.take("ada", seconds=1)
    assert ada is not None
    print("ada takes a job, and is paused until the lease has ended:", ada.value["task"])
    while (alan := queue.take("alan", seconds=60)) is None:
        time.sleep(0.2)
    print("alan takes it again:", alan.value["task"])
    for who, lease in [("ada", ada), ("alan", alan)]:
        print(f"{who} finishes:", "accepted" if queue.finish(lease) else "refused")
    print("another job is due:", "yes" if queue.take("alan", seconds=60) else "no")


if __name__ == "__main__":
    main()
