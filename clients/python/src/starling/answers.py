"""What comes of a request that was sent to one node, and what it means."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, NamedTuple, Union

from .errors import Refused

# Another node, or the same one a little later, may do it.
RETRIED = frozenset([408, 429, 500, 502, 503, 504, 507])

NOT_UNIQUE = "not-unique"
INDEX_BUILDING = "index-building"

# A node that says so is to be left alone for a while.
_BUSY = frozenset(["overloaded", "not-ready", "too-many-connections"])

# How much of a plain text an error shows.
_MOST_CHARACTERS = 200


class Lost(NamedTuple):
    """No answer came, or only a part of one."""

    reason: str
    was_sent: bool
    """Whether the node may have got the request."""
    is_untrusted: bool = False
    """Whether the client has rejected the node's certificate."""


class NoConnection(NamedTuple):
    """All connections of the client were busy until the deadline."""


class Answer:
    """What a node has said."""

    __slots__ = ("_headers", "_problem", "body", "headers", "status")

    def __init__(self, status: int, headers: Iterable[tuple[bytes, bytes]], body: bytes) -> None:
        self.status = status
        self.headers = headers
        self.body = body
        self._headers: dict[bytes, bytes] | None = None
        self._problem: dict[str, Any] | None = None

    def header(self, name: bytes) -> str | None:
        """A header by its name in small letters."""
        if self._headers is None:
            self._headers = {key.lower(): value for key, value in self.headers}
        value = self._headers.get(name)
        return None if value is None else value.decode("latin-1")

    @property
    def problem(self) -> dict[str, Any]:
        """The problem document; empty if the answer is none.

        Proxies have JSON of their own, and know nothing of writes.
        """
        if self._problem is None:
            self._problem = _parse_problem(self.body) if self.header(b"starling-error") else {}
        return self._problem

    @property
    def code(self) -> str | None:
        """Names the error, if a node has said so and not something on the way."""
        return self.header(b"starling-error") or self.problem.get("code")

    def json(self) -> Any:
        """What a success has said. Servers of pages answer unknown paths with a page, and 200."""
        try:
            return json.loads(self.body)
        except ValueError as error:
            why = "which comes from no node: is there a proxy, or another server?"
            raise Refused(f"{self.status} without JSON, {why}", status=self.status) from error

    @property
    def request_id(self) -> str | None:
        """What the node's log calls the request."""
        return self.problem.get("request_id") or self.header(b"starling-request-id")

    @property
    def maybe_applied(self) -> bool:
        """Whether a write that was answered so may be stored all the same.

        Whoever knows nothing of the write, such as a proxy, can't say that it was not done.
        """
        return bool(self.problem.get("maybe_applied", self.status >= 500 and not self.problem))

    @property
    def retry_after(self) -> float | None:
        """In seconds. A date, which only others than nodes send, counts as none."""
        text = self.header(b"retry-after")
        return float(text) if text is not None and text.isdecimal() else None

    @property
    def is_missing(self) -> bool:
        """Whether the key holds nothing, as the store and nobody else has said."""
        return self.status == 404 and self.header(b"starling-error") == "not-found"

    @property
    def is_success(self) -> bool:
        """Whether the request was done. Siblings and a key that holds nothing are no errors."""
        return self.status <= 300 or self.status == 304 or self.is_missing

    @property
    def is_busy(self) -> bool:
        """Whether the node wants to be left alone for a while."""
        return self.status >= 400 and self.code in _BUSY

    @property
    def plain_text(self) -> str:
        """What was said in plain text, in one short line: by a proxy, or by a port that speaks only TLS."""
        if not (self.header(b"content-type") or "").lower().startswith("text/plain"):
            return ""
        # A character has up to four bytes. One too many shows that there is more.
        start = self.body[: 4 * (_MOST_CHARACTERS + 1)].decode(errors="replace")
        text = " ".join("".join(each if each.isprintable() else " " for each in start).split())
        return text if len(text) <= _MOST_CHARACTERS else f"{text[: _MOST_CHARACTERS - 1]}…"

    def __str__(self) -> str:
        said = self.problem.get("detail") or self.code or self.plain_text or "no word of explanation"
        return f"{self.status}, {said}"


Outcome = Union[Answer, Lost, NoConnection]


def _parse_problem(body: bytes) -> dict[str, Any]:
    try:
        problem = json.loads(body)
    except ValueError:
        return {}
    return problem if isinstance(problem, dict) else {}


class Refusal(NamedTuple):
    """Why a try has settled nothing: the next one may."""

    reason: str
    maybe_applied: bool
    code: str | None = None
    request_id: str | None = None
    retry_after: float | None = None
    is_untrusted: bool = False


def refusal_of(outcome: Answer | Lost) -> Refusal | None:
    """What speaks for another try; `None` if this one has settled the request."""
    if isinstance(outcome, Lost):
        return Refusal(outcome.reason, maybe_applied=outcome.was_sent, is_untrusted=outcome.is_untrusted)
    if outcome.status not in RETRIED:
        return None
    return Refusal(
        str(outcome),
        maybe_applied=outcome.maybe_applied,
        code=outcome.code,
        request_id=outcome.request_id,
        retry_after=outcome.retry_after,
    )
