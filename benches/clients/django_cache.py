"""The processor time of Django's cache calls with Starling and with Redis. `run.sh` starts it."""

import os
import statistics
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

ROUNDS = 15
CALLS = 300
PAGE = {"title": "Tea", "text": "x" * 500}


def microseconds(call: Callable[[Any], object], cache: Any) -> float:
    began = time.process_time()
    for _ in range(CALLS):
        call(cache)
    return (time.process_time() - began) / CALLS * 1e6


def main() -> None:
    # The type checker has neither package.
    import_module("django.conf").settings.configure()
    ours = import_module("starling.django").Cache(os.environ["NODES"], {})
    redis = import_module("django.core.cache.backends.redis").RedisCache(os.environ["REDIS"], {})
    calls: dict[str, Callable[[Any], object]] = {
        "set": lambda cache: cache.set("page", PAGE),
        "get": lambda cache: cache.get("page"),
        "incr": lambda cache: cache.incr("hits"),
    }
    for cache in (ours, redis):
        cache.set("hits", 0)
    for name, call in calls.items():
        pairs = [(microseconds(call, ours), microseconds(call, redis)) for _ in range(ROUNDS)]
        own, other = (statistics.median(times) for times in zip(*pairs, strict=True))
        ratio = statistics.median(one / two for one, two in pairs)
        print(f"{'Django ' + name:<28} Starling {own:5.0f} µs   Redis {other:5.0f} µs   {ratio:.2f} times")


if __name__ == "__main__":
    main()
