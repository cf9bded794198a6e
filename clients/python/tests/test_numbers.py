"""Numbers keep their digits."""

from decimal import Decimal
from typing import Any

import pytest

import starling
from starling.answers import Answer, Outcome
from starling.edits import encode_edit
from starling.queries import _conditions
from starling.steps import Outgoing
from starling.values import Json

from .test_core import World

LONG = "12345678901234567.89"


@pytest.mark.parametrize(
    "text", [LONG, "99999999999999.99", "9007199254740993.0", "0.100000000000000006", "1E-400"]
)
def test_an_update_of_another_field_keeps_a_number_that_is_no_float(text: str) -> None:
    def respond(world: World, outgoing: Outgoing) -> Outcome:
        stored = Answer(200, [(b"etag", b'"1"')], f'{{"sum":{text},"n":1}}'.encode())
        return stored if outgoing.method == "GET" else Answer(204, [], b"")

    def change(draft: starling.Draft[Any]) -> None:
        assert draft.value["sum"] == Decimal(text)
        draft.value["n"] += 1

    world = World(respond)
    world.run(world.calls.update("k", change, {}))
    assert world.sent[-1][1].body == f'{{"sum":{text},"n":2}}'.encode()


@pytest.mark.parametrize(
    "text", ["0.1", "1.10", "1E2", "0e-999", "5e-324", "1.50000000000000000000", "0.10000000000000001"]
)
def test_floats_are_read_in_their_usual_spellings(text: str) -> None:
    assert repr(Json().decode(text.encode())) == repr(float(text))


def test_a_decimal_is_written_beside_any_text() -> None:
    assert Json().encode(['"', Decimal("1.10"), "\ud800"]) == rb'["\"",1.10,"\ud800"]'


def test_edits_and_queries_take_decimals() -> None:
    assert encode_edit({"expect": {"/a": Decimal(LONG)}}).json == f'{{"expect":{{"/a":{LONG}}}}}'.encode()
    assert _conditions([], {"start": Decimal(LONG)}) == f"&start={LONG}"
