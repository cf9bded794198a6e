"""Adds up the pages of a count, as steps for a driver."""

from collections.abc import Callable

from .answers import Answer
from .errors import Refused
from .hints import Hints
from .steps import Steps


def add_up(send_page: Callable[[str | None], Steps[Answer]], hints: Hints) -> Steps[int]:
    """Calls `send_page` with each cursor.

    Its requests must have no `Work`: a page takes from 1 ms to a second on a healthy node.
    """
    total = 0
    cursor = None
    while True:
        answer = yield from send_page(cursor)
        page = answer.json()
        count = page.get("count") if isinstance(page, dict) else None
        if type(count) is not int or count < 0:
            why = "which is not from a node: is there a proxy, or another server?"
            raise Refused(f"{answer.status} without a count, {why}", status=answer.status)
        hints.log_once(page)
        total += count
        cursor = page.get("next")
        if cursor is None:
            return total
