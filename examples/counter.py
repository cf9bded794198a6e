"""A counter of page views: each view counts once, also while a node dies.

An increment is one request, without a read. Concurrent increments all count, and the client's retries don't
count twice.

Needs: a document bucket.
Levels: quorum, the default.
Gives up: two callers may get the same number, and a counter can't have a limit.

    ./scripts/example.sh counter
"""

import secrets
import sys
from concurrent.futures import ThreadPoolExecutor

import starling


class Views:
    def __init__(self, db: starling.Client) -> None:
        self.bucket: starling.Bucket[dict[str, int]] = db.json("page-views", default={"views": 0})
        self.bucket.configure(documents=True)

    def count(self, page: str) -> int:
        """Counts a view, and returns the total. Another call after `MaybeWritten` may count it twice."""
        return self.bucket.increment(page, "/views")

    def total(self, page: str) -> int:
        return self.bucket.get(page).value["views"]


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    views, page = Views(starling.Client(nodes)), f"home-{secrets.token_hex(4)}"

    with ThreadPoolExecutor(8) as visitors:
        list(visitors.map(views.count, [page] * 200))
    print(f"200 views from 8 threads: {views.total(page)}")
    print(f"one more: {views.count(page)}")


if __name__ == "__main__":
    main()
