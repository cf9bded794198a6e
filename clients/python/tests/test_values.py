"""Values come back exactly, or are refused."""

import enum
import math
from datetime import date
from decimal import Decimal
from typing import Any

import pytest

from starling.values import Body, Bytes, Json, Text, Values


@pytest.mark.parametrize(
    "value",
    [
        None,
        True,
        0,
        -0.0,
        2**80,
        0.1,
        1e300,
        "é\0\ud800",
        "",
        [],
        {},
        {"a": [{"b": None}]},
        {"": "empty key"},
    ],
)
def test_json_comes_back_as_it_was(value: Any) -> None:
    back = Json().decode(Json().encode(value))
    assert back == value
    assert (type(back), repr(back)) == (type(value), repr(value))


def test_tuples_become_lists() -> None:
    assert Json().decode(Json().encode({"a": (1, (2,))})) == {"a": [1, [2]]}


@pytest.mark.parametrize(
    "value",
    [
        math.nan,
        math.inf,
        Decimal("NaN"),
        Decimal("sNaN"),
        Decimal("1e999"),
        date(2026, 12, 20),
        b"bytes",
        {1, 2},
        {42: 1},
        {"a": [({None: 1},)]},
        {True: 1},
        object(),
    ],
)
def test_json_refuses_what_would_change(value: Any) -> None:
    with pytest.raises((TypeError, ValueError)):
        Json().encode(value)


@pytest.mark.parametrize(
    "data", [b"", b"hello", b"NaN", b"1e999", b"1e-99999999999999999999", b"\xff", b"{} {}"]
)
def test_json_refuses_to_read_what_is_none(data: bytes) -> None:
    with pytest.raises(ValueError):
        Json().decode(data)


def test_json_inherits_the_values_of_enums_that_are_text() -> None:
    class Colour(enum.StrEnum):
        RED = "red"

    assert Json().decode(Json().encode([Colour.RED])) == [Colour.RED]


def test_text_and_bytes_take_only_their_own() -> None:
    assert Text().decode(Text().encode("é\r\n")) == "é\r\n"
    assert Bytes().decode(Bytes().encode(b"\0\xff")) == b"\0\xff"
    others: list[tuple[Any, Any]] = [(Text(), b"x"), (Text(), None), (Bytes(), "x"), (Bytes(), 3)]
    for form, value in others:
        with pytest.raises(TypeError):
            form.encode(value)
    with pytest.raises(ValueError):
        Text().encode("\ud800")


def test_each_missing_key_has_a_default_of_its_own() -> None:
    values: Values[Any] = Values(Json(), default={"items": []})
    values.default()["items"].append(1)
    assert values.default() == {"items": []}


def test_an_unfit_default_is_refused_when_the_bucket_is_opened() -> None:
    with pytest.raises(TypeError):
        Values(Json(), default={1, 2})


def test_compressed_values_are_for_buckets_of_bytes() -> None:
    packed = Body(b"\x1f\x8b", "gzip")
    assert Values(Bytes()).decode(packed) == packed.data
    with pytest.raises(ValueError, match=r"db\.bytes"):
        Values(Json()).decode(packed)
