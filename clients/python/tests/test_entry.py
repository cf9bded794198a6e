"""An entry is true if its key holds a value, whatever the value is."""

import json
from typing import Any

import pytest

import starling
from starling.answers import Answer, Outcome
from starling.many import BucketCalls
from starling.options import Options
from starling.steps import Outgoing
from starling.values import Json, Values

from .test_core import World, answer


def missing(world: World, outgoing: Outgoing) -> Outcome:
    if outgoing.method == "POST":
        return answer(
            200,
            {
                "results": [
                    {"status": 404, "code": "not-found"} for _ in json.loads(outgoing.body)["operations"]
                ]
            },
        )
    return answer(404, {"code": "not-found"})


@pytest.mark.parametrize("value", [0, "", {}, [], None, False])
def test_a_value_that_is_false_exists(value: Any) -> None:
    stored = Answer(200, [(b"etag", b'"e"')], json.dumps(value).encode())
    world = World(lambda _, sent: stored if sent.method == "GET" else answer(204))
    assert world.run(world.calls.get("k", {}))
    assert world.run(world.calls.put("k", value, {}))
    assert world.run(world.calls.update("k", lambda entry: None, {}))


def test_the_entry_of_a_missing_key_is_false_whatever_the_default() -> None:
    world = World(missing)
    calls = BucketCalls(world.calls.sender, "b", Values(Json(), default={"role": "guest"}), Options())
    entry = world.run(calls.get("k", {}))
    assert not entry
    assert isinstance(entry, starling.Missing)
    assert entry.value == {"role": "guest"}
    assert not any(world.run(calls.get_many(["a", "b"], {})))
    assert not world.run(calls.update("k", lambda entry: None, {}))


def test_the_entry_of_a_deleted_key_is_false() -> None:
    world = World(lambda _, sent: answer(200, 1, etag='"e"') if sent.method == "GET" else answer(204))
    assert not world.run(world.calls.update("k", lambda entry: entry.delete(), {}))


MIXED = {
    "keys": [{"key": key, "value": value} for key, value in [("a", "aGk="), ("b", "MQ==")]],
    "next": None,
}


def test_a_value_that_is_not_json_is_an_error_with_its_key_and_bytes() -> None:
    world = World(lambda _, sent: answer(200, MIXED) if "/v1/keys/" in sent.target else answer(200, "x"))
    first, second = world.run(world.calls.page("", 10, None, {}))
    with pytest.raises(starling.InvalidValue, match="'a' can't be read as JSON: Expecting value") as raised:
        _ = first.value
    assert isinstance(raised.value, starling.Error) and isinstance(raised.value, ValueError)
    assert (raised.value.key, raised.value.data) == ("a", b"hi")
    assert second.value == 1, "the list goes on"
    with pytest.raises(starling.InvalidValue):
        _ = first.siblings
