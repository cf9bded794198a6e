"""Updates of one key go one after another."""

from typing import Any

from starling.answers import Outcome
from starling.steps import Outgoing, Steps, Try, Until

from .test_core import World, answer


def holds_a_number(world: World, outgoing: Outgoing) -> Outcome:
    return answer(200, 1, etag='"e"') if outgoing.method == "GET" else answer(204, etag='"f"')


def add_one(entry: Any) -> None:
    entry.value += 1


def started(world: World) -> tuple[Steps[Any], Any]:
    """An update, and its first step."""
    steps = world.calls.update("k", add_one, {})
    return steps, next(steps)


def test_an_update_waits_for_the_one_before_it() -> None:
    world = World(holds_a_number)
    (first, asks), (second, waits) = started(world), started(world)
    assert isinstance(asks, Try)
    assert isinstance(waits, Until) and not waits.came.done()
    first.close()
    assert waits.came.done()
    assert isinstance(second.send(None), Try)
    second.close()
    assert world.run(world.calls.update("k", add_one, {})).value == 2


def test_an_update_that_takes_long_holds_up_no_other() -> None:
    world = World(holds_a_number)
    first, _ = started(world)
    second, waits = started(world)
    third, _ = started(world)
    assert isinstance(waits, Until)
    world.seconds = waits.until
    assert isinstance(second.send(None), Try)
    assert isinstance(third.send(None), Until), "the second one has only begun"
    for steps in (first, second, third):
        steps.close()


def test_nobody_waits_for_a_turn_for_more_than_half_of_the_time() -> None:
    world = World(holds_a_number)
    calls = [started(world)[0] for _ in range(20)]
    world.seconds += 2.5
    assert isinstance(calls[-1].send(None), Try)
    for steps in calls:
        steps.close()
