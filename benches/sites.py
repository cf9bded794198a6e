#!/usr/bin/env python3
"""Measures two local sites of three nodes, with a round trip of 100 ms. Each part starts its own sites.

delay  how soon a write is readable at the other site
rate   how many keys a second the link carries, while a site catches up after a cut
copy   the time of a first copy
"""

import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from statistics import median, quantiles

from local_cluster import Cluster, parser_of_parts, started

ROUND_TRIP_MS, VALUE_BYTES, NODES = 100, 100, 3
WRITES_PER_SECOND = 20


def call(port: int, method: str, target: str, body: str | None = None) -> tuple[int, str]:
    """The status and body of a response. Each call has its own connection, so threads can use it."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request(method, target, body)
        response = connection.getresponse()
        return response.status, response.read().decode()


def seconds_until(is_done: Callable[[], bool], what: str, pause: float, most: float = 120) -> float:
    """Exits with an error after `most` seconds."""
    begun = time.monotonic()
    while not is_done():
        if time.monotonic() - begun > most:
            sys.exit(f"waited {most:.0f} s in vain for {what}")
        time.sleep(pause)
    return time.monotonic() - begun


def catch_up(nyc: Cluster, bucket: str, keys: int = 0) -> float:
    """The seconds until nyc has all that fra has acknowledged by now."""
    begun = time.monotonic()

    def has_all() -> bool:
        waited = time.monotonic() - begun
        behind = nyc.ask("GET", "/v1/sites")["sites"]["fra"]["buckets"][bucket]["behind_seconds"]
        return behind is not None and behind < waited

    nyc.connection.close()
    return seconds_until(has_all, f"the keys of {bucket}", 0.1, 120 + keys / 100)


def fetched(site: Cluster) -> int:
    """The records that the nodes of a site have fetched."""
    lines = "".join(call(site.port + 10 * node, "GET", "/metrics")[1] for node in range(NODES)).splitlines()
    name = "starling_site_fetched_records_total"
    return round(sum(float(line.split()[-1]) for line in lines if line.startswith(name)))


def check_count(nyc: Cluster, bucket: str, keys: int) -> None:
    """A time means nothing unless all keys have arrived."""
    if (found := sum(1 for _ in nyc.keys(f"/v1/keys/{bucket}"))) != keys:
        sys.exit(f"nyc has {found:,} of {keys:,} keys")


def slow_down(fra: Cluster) -> None:
    """Gives the link its round trip."""
    fra.script("slow", "fra", "nyc", str(ROUND_TRIP_MS))


def delay(fra: Cluster, nyc: Cluster, writes: int) -> None:
    """Writes begin at random times. If each one waited for the last, they would keep step with the puller."""

    def measure(target: str) -> float:
        status, text = call(fra.port, "PUT", target, "v" * VALUE_BYTES)
        if status != 204:
            sys.exit(f"PUT {target}: {text}")
        return seconds_until(lambda: call(nyc.port, "GET", target)[0] == 200, target, 0.02)

    with ThreadPoolExecutor(100) as pool:
        results = []
        for number in range(writes):
            results.append(pool.submit(measure, f"/v1/kv/demo/k{number}"))
            time.sleep(random.expovariate(WRITES_PER_SECOND))
        times = [1_000 * result.result() for result in results]
    p99 = quantiles(times, n=100, method="inclusive")[-1]
    print(f"delay: median {median(times):.0f} ms, p99 {p99:.0f} ms, of {writes:,} writes")


def rate(fra: Cluster, nyc: Cluster, keys: int) -> None:
    """The time begins with the first fetched records, because the puller pauses after a cut."""
    fra.script("cut", "fra", "nyc")
    fra.load("demo", keys, VALUE_BYTES)
    fra.script("heal")
    slow_down(fra)
    seconds_until(lambda: fetched(nyc) > 0, "the first records", 0.05)
    if (left := keys - fetched(nyc)) < keys / 2:
        sys.exit("most keys arrived before the measurement began: raise --backlog")
    seconds = seconds_until(lambda: fetched(nyc) >= keys, "the records", 0.1, 120 + keys / 100)
    catch_up(nyc, "demo")
    check_count(nyc, "demo", keys)
    print(f"rate: {left / seconds:,.0f} keys/s, {left:,} keys in {seconds:.1f} s")


def copy(fra: Cluster, nyc: Cluster, keys: int) -> None:
    """Shares a bucket that holds keys at one site."""
    fra.load("filled", keys, VALUE_BYTES)
    fra.ask("PATCH", "/v1/buckets/filled", {"sites": ["nyc"]})
    nyc.ask("PATCH", "/v1/buckets/filled", {"sites": ["fra"]})
    seconds = catch_up(nyc, "filled", keys)
    check_count(nyc, "filled", keys)
    print(f"copy: {keys:,} keys in {seconds:.1f} s, {keys / seconds:,.0f} keys/s")


def main() -> None:
    """Runs the parts that the command line chooses."""
    parser = parser_of_parts(__doc__, ["delay", "rate", "copy"])
    parser.add_argument("--writes", type=int, default=400, help="the writes of delay (%(default)s)")
    parser.add_argument("--backlog", type=int, default=40_000, help="the keys of rate (%(default)s)")
    parser.add_argument("--keys", type=int, default=1_000_000, help="the keys of copy (%(default)s)")
    arguments = parser.parse_args()
    if min(arguments.writes, arguments.backlog, arguments.keys) < 2:
        parser.error("--writes, --backlog and --keys are at least 2")
    for part, count in (delay, arguments.writes), (rate, arguments.backlog), (copy, arguments.keys):
        if arguments.only in (None, part.__name__):
            with started(arguments, "--sites", "fra,nyc") as fra:
                nyc = Cluster(fra.binary, f"{fra.folder}/nyc", fra.port + 10 * NODES)
                slow_down(fra)
                catch_up(nyc, "demo")
                part(fra, nyc, count)


if __name__ == "__main__":
    main()
