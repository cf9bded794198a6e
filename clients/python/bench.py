"""Compares the cost of a call through the client with the same call in bare httpx.

    python bench.py http://127.0.0.1:7070

Both keep their connection, and send the same requests to the same node. They alternate, so that other load on
the machine affects both equally. Needs a running node.
"""

import asyncio
import secrets
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import httpx

import starling

ROUNDS = 40
CALLS_A_ROUND = 50
CART = {"tea": 2, "milk": 1, "note": "leave it at the door"}


def report(name: str, ours: list[float], bare: list[float]) -> None:
    """Prints the medians, in microseconds a call, and the ratio of each pair of rounds."""
    ratio = statistics.median(one / other for one, other in zip(ours, bare, strict=True))
    client, httpx_alone = (statistics.median(times) / CALLS_A_ROUND * 1e6 for times in (ours, bare))
    print(f"{name:<10} client {client:6.0f} µs   httpx {httpx_alone:6.0f} µs   {ratio:.2f} times")


def timed(call: Callable[[], Any]) -> float:
    began = time.perf_counter()
    for _ in range(CALLS_A_ROUND):
        call()
    return time.perf_counter() - began


def compare(name: str, ours: Callable[[], Any], bare: Callable[[], Any]) -> None:
    timed(ours), timed(bare)
    pairs = [(timed(ours), timed(bare)) for _ in range(ROUNDS)]
    report(name, [one for one, _ in pairs], [other for _, other in pairs])


async def timed_async(call: Callable[[], Awaitable[Any]]) -> float:
    began = time.perf_counter()
    for _ in range(CALLS_A_ROUND):
        await call()
    return time.perf_counter() - began


async def compare_async(node: str) -> None:
    url = f"{node}/v1/kv/bench/cart"
    async with starling.AsyncClient(node) as db, httpx.AsyncClient() as bare:
        bucket = db.json("bench")

        async def ours() -> Any:
            return (await bucket.get("cart")).value

        async def alone() -> Any:
            return (await bare.get(url)).json()

        await timed_async(ours), await timed_async(alone)
        pairs = [(await timed_async(ours), await timed_async(alone)) for _ in range(ROUNDS)]
    report("async get", [one for one, _ in pairs], [other for _, other in pairs])


def main() -> None:
    node = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:7070"
    url = f"{node}/v1/kv/bench/cart"
    with starling.Client(node) as db, httpx.Client() as bare:
        bucket = db.json("bench")
        bucket.put("cart", CART)
        compare("get", lambda: bucket.get("cart").value, lambda: bare.get(url).json())
        compare(
            "put",
            lambda: bucket.put("cart", CART),
            lambda: bare.put(url, json=CART, headers={"Idempotency-Key": secrets.token_hex(16)}),
        )
    asyncio.run(compare_async(node))


if __name__ == "__main__":
    main()
