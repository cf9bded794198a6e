"""The programs that follow changes miss nothing while a node dies."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
import starling
from conftest import TIMEOUT_SECONDS, Load
from outbox import Shop
from relay import Relay
from search import Index, open_articles


def test_the_index_ends_with_the_words_of_the_bucket(db: starling.Client, load: Load, tmp_path: Path) -> None:
    articles, file = open_articles(db), str(tmp_path / "index")
    articles.configure(changes=True)
    is_over = threading.Event()

    def follow() -> None:
        while not is_over.wait(0.05):  # Each round is a new process that has only the file.
            with closing(Index(articles, file, "load/")) as index:
                index.follow(forever=False)

    def write(number: int) -> None:
        articles.put(f"load/{number}", "draft")
        if number % 3 == 0:
            articles.delete(f"load/{number}")
        else:
            articles.put(f"load/{number}", "final")

    with ThreadPoolExecutor(1) as thread:
        following = thread.submit(follow)
        try:
            calls = load(write)
        finally:
            is_over.set()
        following.result()
    with closing(Index(articles, file, "load/")) as index:
        index.follow(forever=False)
        assert index.find("final") == sorted(f"{number}" for number in range(calls) if number % 3)
        assert index.find("draft") == []


def test_the_index_survives_a_crash_in_the_middle_of_a_reset(db: starling.Client, tmp_path: Path) -> None:
    articles, file = open_articles(db), str(tmp_path / "index")
    articles.configure(changes=True)
    articles.put_many({f"reset/{number:03}": "word" for number in range(250)})
    with closing(Index(articles, file, "reset/")) as index:
        index.follow(forever=False)
    articles.configure(changes=False)
    articles.delete("reset/000")
    articles.configure(changes=True)

    with closing(Index(articles, file, "reset/")) as dying:
        (position,) = dying.sql.execute("SELECT position FROM progress").fetchone()
        first = next(articles.changes("reset/", since=position))
        assert first.reset and not first.caught_up
        dying.store(first)

    with closing(Index(articles, file, "reset/")) as index:
        index.follow(forever=False)
        assert index.find("word") == [f"{number:03}" for number in range(1, 250)]


def test_the_relay_publishes_each_event_although_it_dies(db: starling.Client, load: Load) -> None:
    published: set[str] = set()

    def publish(event: str, _: str) -> None:
        is_first = not published
        published.add(event)
        if is_first:
            raise InterruptedError

    shop = Shop(db, publish)
    relay = Relay(db, shop, "relayed/")
    is_over = threading.Event()

    def run() -> None:
        with pytest.raises(InterruptedError):
            relay.run(until=is_over.is_set)
        relay.run(until=is_over.is_set)

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run)
        try:
            calls = load(lambda number: shop.move(f"relayed/{number}", "placed"))
            end = time.monotonic() + 2 * TIMEOUT_SECONDS
            while any(order.value["events"] for order in shop.orders.list("relayed/")):
                assert time.monotonic() < end and not running.done(), "events stay in the outbox"
                time.sleep(0.1)
        finally:
            is_over.set()
            shop.orders.delete("relayed/0")  # Wakes the relay.
        running.result()
    assert published == {f"relayed/{number}-placed" for number in range(calls)}
