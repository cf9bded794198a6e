"""A lock that expires, with a fencing number.

A holder can be paused for longer than its lock lasts, and then continue without knowing it. So each holder
gets a number that is greater than all numbers before it, and the protected resource refuses older numbers.

Needs: an exact bucket. The fencing number is the revision of the write that took the lock.
Gives up: after a holder has died, the others wait until its lock expires.

    ./scripts/example.sh lock
"""

import contextlib
import secrets
import sys
import threading

import starling


class Held:
    """A lock that was acquired."""

    def __init__(self, bucket: starling.Bucket[str, None], entry: starling.Present[str]) -> None:
        assert entry.revision is not None, "writes in an exact bucket have a revision"
        self.number = entry.revision
        self._bucket = bucket
        self._entry = entry

    def extend(self, seconds: float) -> None:
        """Lets the lock last this long from now. Raises `Conflict` if it has expired."""
        self._entry = self._bucket.put(self._entry.key, self._entry.value, replaces=self._entry, ttl=seconds)

    def release(self) -> None:
        """Frees the lock, unless it has expired: then it may belong to somebody else."""
        with contextlib.suppress(starling.Conflict):
            self._bucket.delete(self._entry.key, replaces=self._entry)


class Locks:
    def __init__(self, db: starling.Client) -> None:
        self.bucket: starling.Bucket[str, None] = db.text("locks")
        self.bucket.configure(exact=True)

    def acquire(self, name: str, holder: str, seconds: float) -> Held:
        """Waits until the lock is free, and holds it for this long at most."""
        while True:
            try:
                return Held(self.bucket, self.bucket.create(name, holder, ttl=seconds))
            except starling.Conflict:
                if other := self.bucket.get(name):
                    self.bucket.wait(other, 60)  # Returns when the lock is released, or has expired.


class Printer:
    """Stands for the protected resource. It remembers the greatest number that it has seen."""

    def __init__(self) -> None:
        self._greatest = 0
        self._one_at_a_time = threading.Lock()

    def accepts(self, number: int) -> bool:
        with self._one_at_a_time:
            self._greatest = max(self._greatest, number)
            return number == self._greatest


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    locks, name, printer = Locks(starling.Client(nodes)), f"printer-{secrets.token_hex(4)}", Printer()

    ada = locks.acquire(name, "ada", seconds=1)
    print("ada has the lock, and is paused until it has expired")
    alan = locks.acquire(name, "alan", seconds=60)
    for who, held in [("alan", alan), ("ada", ada)]:
        print(f"{who} prints:", "accepted" if printer.accepts(held.number) else "refused")
    ada.release()
    print("the lock belongs to", locks.bucket.get(name).value)
    alan.release()


if __name__ == "__main__":
    main()
