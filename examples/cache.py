"""A cache beside a slow service: answers are kept for a while and then expire by themselves.

Levels: `one` for the first lookup, because the nearest replica nearly always has the answer. After a miss, a
quorum read comes before the service: the read takes a millisecond, and the service a second.
Gives up: callers that miss the same answer at the same moment all ask the service. When the service's answer
changes, the old one is shown until it expires.

    ./scripts/example.sh cache
"""

import contextlib
import secrets
import sys
import time
from collections.abc import Callable

import starling

# How long a caller waits for the cache before it does without.
PATIENCE_SECONDS = 0.5


class Cache:
    def __init__(self, db: starling.Client, ask: Callable[[str], str], ttl: str) -> None:
        self.ask = ask
        # Concurrent callers may store different answers. Either will do, if all readers pick the same one.
        self.answers = db.text("cache", merge=lambda a, b: max(a, b), ttl=ttl, timeout=PATIENCE_SECONDS)

    def get(self, question: str) -> str:
        """Answers from the cache, else asks the service. Works without the cache, too."""
        with contextlib.suppress(starling.Error):
            cached = self.answers.get(question, consistency="one") or self.answers.get(question)
            if cached:
                return cached.value
        answer = self.ask(question)
        with contextlib.suppress(starling.Error):
            self.answers.put(question, answer)
        return answer


def forecast(place: str) -> str:
    """Stands for a service that takes a second."""
    print("the service is asked")
    time.sleep(1)
    return f"sunny in {place.partition('/')[2]}"


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    cache, lima = Cache(starling.Client(nodes), forecast, ttl="3s"), f"{secrets.token_hex(4)}/Lima"
    print("at first:", cache.get(lima))
    print("at once after it:", cache.get(lima))
    time.sleep(3)
    print("three seconds later:", cache.get(lima))


if __name__ == "__main__":
    main()
