"""Edits, beyond the behaviours that all clients share."""

import asyncio
import json
import os
import warnings
from concurrent.futures import ThreadPoolExecutor
from types import MappingProxyType
from typing import Any

import pytest

import starling
from starling.answers import Outcome
from starling.atomic import Atomic
from starling.blocking import Driver
from starling.pool import MOST_CONNECTIONS
from starling.steps import Ask, Outgoing, Steps, Try

from .plain_server import serve
from .test_core import World, answer, silence, unavailable

BURST = 300


def counted(world: World, outgoing: Outgoing) -> Outcome:
    return answer(200, {"counters": {"/n": 1}})


def begin(world: World) -> tuple[Steps[int], str]:
    """Begins an edit, and leaves its first try open. Returns its steps and its sender."""
    steps = world.calls.increment("k", "/n", 1, {})
    step = next(steps)
    assert isinstance(step, Try)
    outgoing = step.prepare()
    assert outgoing is not None
    return steps, dict(outgoing.headers)["Starling-Sender"]


def finish(steps: Steps[int]) -> None:
    with pytest.raises(StopIteration):
        steps.send(answer(200, {"counters": {"/n": 1}}))


def test_open_edits_have_different_senders_and_the_last_released_is_taken_first() -> None:
    world = World(counted)
    finish(begin(world)[0])
    (first, one), (second, other) = begin(world), begin(world)
    assert one != other
    finish(second)
    finish(first)
    assert [begin(world)[1], begin(world)[1]] == [one, other]


def test_a_burst_of_threads_uses_no_more_senders_than_connections() -> None:
    with serve() as server, starling.Client(server.url, timeout=120) as db, ThreadPoolExecutor(BURST) as pool:
        server.is_open.clear()
        edits = [pool.submit(db.json("counts").increment, "k", "/n") for _ in range(BURST)]
        server.is_open.set()
        assert [edit.result() for edit in edits] == [1] * BURST
    assert len(server.senders) == BURST
    assert len(set(server.senders)) <= MOST_CONNECTIONS


def test_a_burst_of_tasks_uses_no_more_senders_than_connections() -> None:
    async def burst(url: str) -> list[int]:
        async with starling.AsyncClient(url, timeout=120) as db:
            return await asyncio.gather(*(db.json("counts").increment("k", "/n") for _ in range(BURST)))

    with serve() as server:
        assert asyncio.run(burst(server.url)) == [1] * BURST
    assert len(server.senders) == BURST
    assert len(set(server.senders)) <= MOST_CONNECTIONS


def test_an_edit_keeps_its_slot_until_its_next_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("starling.blocking.MOST_CONNECTIONS", 1)
    driver = Driver({})

    def other_call() -> Steps[bool]:
        prepared: list[bool] = []
        yield Try(lambda: prepared.append(True), until=0)
        return bool(prepared)

    def edit() -> Steps[None]:
        step = next(World(counted).calls.increment("k", "/n", 1, {}))
        assert isinstance(step, Try)
        yield step._replace(prepare=lambda: None)
        assert not driver.run(other_call())
        assert (yield Ask(driver.run, other_call()))

    driver.run(edit())


def test_a_cancelled_edit_drops_its_sender() -> None:
    world = World(counted)
    steps, name = begin(world)
    steps.close()
    assert begin(world)[1] != name


@pytest.mark.parametrize("handle", [silence, unavailable])
def test_an_edit_that_runs_out_of_time_drops_its_sender(handle: Any) -> None:
    world = World(handle)
    with pytest.raises((starling.MaybeWritten, starling.Unavailable)):
        world.run(world.calls.increment("k", "/n", 1, {}))
    (name,) = {dict(sent.headers)["Starling-Sender"] for _, sent in world.sent if sent.method == "POST"}
    world.seconds += 60
    world._handle = counted
    world.run(world.calls.increment("k", "/n", 1, {}))
    assert dict(world.sent[-1][1].headers)["Starling-Sender"] != name


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork on this system")
def test_a_child_process_uses_no_sender_of_its_parent() -> None:
    world = World(counted)
    (open_edit, taken), (done, free) = begin(world), begin(world)
    finish(done)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # Threads of other tests don't matter here.
        child = os.fork()
    if child == 0:
        status = 1
        try:
            finish(open_edit)
            status = int(begin(world)[1] in (taken, free))
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    assert begin(world)[1] == free


@pytest.mark.parametrize("amount", [True, 1.0, 0.5, "1", None])
def test_an_increment_must_be_an_integer(amount: Any) -> None:
    world = World(counted)
    with pytest.raises(TypeError, match="'/n' must be an integer"):
        world.run(world.calls.increment("k", "/n", amount, {}))
    with pytest.raises(TypeError, match="'/n' must be an integer"):
        Atomic(world.run, world.calls).edit("k", increment={"/n": amount})
    assert not world.sent


@pytest.mark.parametrize("name", ["expect", "at_least", "at_most"])
def test_a_condition_that_is_none_is_rejected(name: str) -> None:
    world = World(counted)
    given: dict[str, Any] = {"increment": {"/n": -1}, name: None}
    with pytest.raises(TypeError, match=f"{name} is None"):
        world.run(world.calls.edit("k", given))
    with pytest.raises(TypeError, match=f"{name} is None"):
        Atomic(world.run, world.calls).edit("k", **given)
    assert not world.sent


def test_an_if_exists_that_is_none_is_rejected() -> None:
    world = World(counted)
    unset: Any = None
    with pytest.raises(TypeError, match="if_exists is True or False"):
        world.run(world.calls.edit("k", {"increment": {"/n": 1}}, if_exists=unset))
    with pytest.raises(TypeError, match="if_exists is True or False"):
        Atomic(world.run, world.calls).delete("k", if_exists=unset)
    assert not world.sent


def test_an_edit_sends_only_the_given_operations_and_keeps_all_digits() -> None:
    large = 2**63 - 1
    world = World(lambda *_: answer(200, {"counters": {"/n": large}}))
    given = {"increment": MappingProxyType({"/n": large}), "set": None, "delete": ("/a",), "timeout": 3}
    assert world.run(world.calls.edit("k", given)) == {"/n": large}
    assert json.loads(world.sent[0][1].body) == {"increment": {"/n": large}, "delete": ["/a"]}


@pytest.mark.parametrize("counters", [{}, {"/n": "1"}, {"/n": True}, {"/n": 1.5}, [1]])
def test_a_response_without_the_incremented_number_comes_from_no_node(counters: Any) -> None:
    world = World(lambda *_: answer(200, {"counters": counters}))
    with pytest.raises(starling.Refused, match="not from a node") as raised:
        world.run(world.calls.increment("k", "/n", 1, {}))
    assert raised.value.maybe_applied


def test_the_entry_of_an_edit_in_a_batch_has_counters_and_no_value() -> None:
    results = [{"status": 200, "counters": {"/n": 4}}, {"status": 204}]
    world = World(lambda *_: answer(200, {"results": results}))
    batch: Atomic[Any, None] = Atomic(world.run, world.calls)
    edited, written = batch.increment("k", "/n").put("other", 1).commit()
    assert edited and edited.counters == {"/n": 4} and written.counters == {}
    with pytest.raises(ValueError, match="add a get"):
        edited.read()


def test_an_edit_in_a_batch_without_counters_comes_from_no_node() -> None:
    world = World(lambda *_: answer(200, {"results": [{"status": 200}]}))
    with pytest.raises(starling.Refused, match="no counters") as raised:
        Atomic(world.run, world.calls).increment("k", "/n").commit()
    assert raised.value.maybe_applied
