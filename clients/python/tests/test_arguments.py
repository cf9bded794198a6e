"""An unknown argument is rejected with a message that lists the valid ones."""

import inspect
import re
from collections.abc import Callable
from typing import Any, get_args

import pytest

from .plain_server import serve
from .play.clients import KINDS, connect

CALLS = [
    "get",
    "update",
    "put",
    "create",
    "delete",
    "touch",
    "edit",
    "increment",
    "get_many",
    "put_many",
    "delete_many",
    "list",
    "keys",
    "page",
]


def names_of(call: Callable[..., Any]) -> set[str]:
    """All arguments of a call, as its signature has them."""
    *named, others = inspect.signature(call).parameters.values()
    (taken,) = get_args(others.annotation)
    return {parameter.name for parameter in named} | set(taken.__annotations__)


def refuse(call: Callable[..., Any], finish: Callable[[Any], Any], **wrong: Any) -> None:
    needed = [each for each in inspect.signature(call).parameters.values() if each.default is each.empty]
    with pytest.raises(TypeError, match=f"no '{next(iter(wrong))}'") as raised:
        finish(call(*["/" for _ in needed[:-1]], **wrong))
    assert {*re.split(r"\W+", str(raised.value).partition("only: ")[2])} == names_of(call)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("value", [1, None])
def test_a_wrong_argument_is_told_which_there_are(kind: str, value: Any) -> None:
    with serve() as server, connect(kind, [server.url]) as client:
        bucket = client.client.json("b")
        for name in CALLS:
            finish = client.listed if name in ("list", "keys") else client.result
            refuse(getattr(bucket, name), finish, replace=value)
        refuse(client.client.request, client.result, replace=value)
        for name in ("json", "text", "bytes"):
            refuse(getattr(client.client, name), lambda opened: opened, replace=value)


@pytest.mark.parametrize("kind", KINDS)
def test_only_writes_take_a_ttl(kind: str) -> None:
    with serve() as server, connect(kind, [server.url]) as client:
        bucket = client.client.json("b", ttl="30m")
        for name in ("get", "get_many", "delete", "delete_many", "page"):
            refuse(getattr(bucket, name), client.result, ttl="30m")
        refuse(bucket.list, client.listed, ttl="30m")


@pytest.mark.parametrize("kind", KINDS)
def test_a_list_has_no_limit(kind: str) -> None:
    with serve() as server, connect(kind, [server.url]) as client:
        refuse(client.client.json("b").list, client.listed, limit=10)
