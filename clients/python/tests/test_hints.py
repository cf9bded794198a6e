"""Hints in the responses to queries, counts, edits and `configure`."""

from typing import Any

import pytest

from starling.atomic import Atomic
from starling.properties import configure
from starling.queries import Query

from .test_core import World, answer


def hinting(*hints: Any) -> World:
    """A world whose responses have these hints, one after the other."""
    left = iter(hints)
    return World(lambda world, outgoing: answer(200, {"keys": [], "next": None, "hint": next(left)}))


def find(world: World) -> None:
    world.run(Query(world.calls, "by-a", [], {}).page(None))


def test_each_client_logs_each_hint_once(caplog: pytest.LogCaptureFixture) -> None:
    world = hinting("100% a", None, "100% a", "b", "b")
    for _ in range(3):
        find(world)
    for _ in range(2):
        world.run(configure(world.calls, {"n": 3}))
    find(hinting("b"))
    logged = [(record.levelname, record.getMessage()) for record in caplog.records]
    assert logged == [("WARNING", "100% a"), ("WARNING", "b"), ("WARNING", "b")]


def test_hints_of_edits_batches_and_counts_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    edited = {"status": 200, "counters": {}}
    batch = {"results": [{**edited, "hint": "b"}, {**edited, "hint": "c"}]}
    bodies = iter(2 * [{**edited, "hint": "a"}, batch, {"count": 0, "next": None, "hint": "d"}])
    world = World(lambda world, outgoing: answer(200, next(bodies)))
    for _ in range(2):
        world.run(world.calls.edit("k", {"at_least": {"/n": 0}}))
        Atomic(world.run, world.calls).edit("k", at_least={"/n": 0}).edit("l", at_most={"/n": 0}).commit()
        world.run(Query(world.calls, "by-a", [], {}).count())
    assert caplog.messages == ["a", "b", "c", "d"]


def test_a_client_logs_at_most_100_hints(caplog: pytest.LogCaptureFixture) -> None:
    hints = [str(number) for number in range(101)]
    world = hinting(*hints)
    for _ in hints:
        find(world)
    assert caplog.messages == hints[:100]
