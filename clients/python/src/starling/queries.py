"""Queries of an index, as steps for a driver."""

import math
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any

from .answers import Answer
from .calls import Calls
from .counts import add_up
from .entry import Page, Present
from .keys import check_name, encode
from .options import FindOptions, check_names
from .pace import Work
from .readings import key_in, listed_entry
from .requests import Request
from .steps import Steps
from .values import Json

_MOST_KEYS = 1_000


class Query[T]:
    """A checked query. It sends no consistency level, because nodes refuse every level here."""

    def __init__(self, calls: Calls[T], index: str, equal: Sequence[Any], given: Mapping[str, Any]) -> None:
        check_names(given, tuple(FindOptions.__annotations__))
        self._calls = calls
        self._path = f"/v1/index/{calls.bucket}/{check_name('index', index)}"
        self._conditions = _conditions(equal, given)
        self._options = calls.options.having({"timeout": given.get("timeout")})

    def page(self, cursor: str | None, limit: int = _MOST_KEYS) -> Steps[Page[T]]:
        page = yield from self._ask(cursor, f"&values=true&limit={limit}")
        return Page([listed_entry(item, None, self._calls.values) for item in page["keys"]], page["next"])

    def page_of_keys(self, cursor: str | None) -> Steps[tuple[list[str], str | None]]:
        """Some keys without their values, and the cursor of the next ones."""
        page = yield from self._ask(cursor, f"&limit={_MOST_KEYS}")
        return [key_in(item) for item in page["keys"]], page["next"]

    def first(self) -> Steps[Present[T] | None]:
        """Pages grow while they are empty, because expired keys use up their limit."""
        cursor: str | None = None
        limit = 1
        while True:
            page = yield from self._ask(cursor, f"&values=true&limit={limit}")
            if page["keys"]:
                return listed_entry(page["keys"][0], None, self._calls.values)
            if page["next"] is None:
                return None
            cursor, limit = page["next"], min(10 * limit, _MOST_KEYS)

    def count(self) -> Steps[int]:
        return add_up(lambda cursor: self._send(cursor, "&count=true", work=None), self._calls.sender.hints)

    def _ask(self, cursor: str | None, query: str) -> Steps[Any]:
        page = (yield from self._send(cursor, query, Work.LIST)).json()
        self._calls.sender.hints.log_once(page)
        return page

    def _send(self, cursor: str | None, query: str, work: Work | None) -> Steps[Answer]:
        query += self._conditions + (f"&cursor={encode(cursor)}" if cursor else "")
        request = Request("GET", self._path, query, work=work)
        return self._calls.sender.send(request, self._calls.deadline(self._options))


def _conditions(equal: Sequence[Any], given: Mapping[str, Any]) -> str:
    texts = {
        name: _scalar_json(name, given[name]) for name in ("start", "end") if given.get(name) is not None
    }
    if equal:
        texts["equal"] = f"[{','.join(_scalar_json('a value to find', value) for value in equal)}]"
    if (prefix := given.get("prefix")) is not None:
        if not isinstance(prefix, str):
            raise TypeError(f"prefix is text, not {prefix!r}")
        texts["prefix"] = prefix
    if given.get("reverse"):
        texts["reverse"] = "true"
    return "".join(f"&{name}={encode(text.encode())}" for name, text in texts.items())


def _scalar_json(name: str, value: Any) -> str:
    if value is not None and not isinstance(value, (str, int, float, Decimal)):
        raise TypeError(f"{name} is a string, a number, a boolean or None, not a {type(value).__name__}")
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{name} is {value}, which JSON can't hold")
    return Json().encode(value).decode()
