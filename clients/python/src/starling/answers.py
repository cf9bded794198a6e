"""The outcome of one attempt, and its meaning for the request."""

import json
from collections.abc import Iterable
from typing import Any, NamedTuple

from .errors import Refused

# Transient statuses: a retry may succeed later, or on another node.
RETRIED = frozenset([408, 429, 500, 502, 503, 504, 507])

NOT_UNIQUE = "not-unique"
HAS_SIBLINGS = "has-siblings"
INDEX_BUILDING = "index-building"

# Error codes after which the client pauses the node.
_BUSY = frozenset(["overloaded", "not-ready", "too-many-connections"])

# How much of a plain text an error shows.
_MOST_CHARACTERS = 200


class Lost(NamedTuple):
    """No response, or a partial one."""

    reason: str
    was_sent: bool
    """Whether the node may have got the request."""
    is_untrusted: bool = False
    """Whether the client has rejected the node's certificate."""


class NoConnection(NamedTuple):
    """All connections of the client were busy until the deadline."""


class Answer:
    """A node's response."""

    __slots__ = ("_headers", "_problem", "body", "headers", "status")

    def __init__(self, status: int, headers: Iterable[tuple[bytes, bytes]], body: bytes) -> None:
        self.status = status
        self.headers = headers
        self.body = body
        self._headers: dict[bytes, bytes] | None = None
        self._problem: dict[str, Any] | None = None

    def header(self, name: bytes) -> str | None:
        """Returns a header by its lower-case name."""
        if self._headers is None:
            self._headers = {key.lower(): value for key, value in self.headers}
        value = self._headers.get(name)
        return None if value is None else value.decode("latin-1")

    @property
    def problem(self) -> dict[str, Any]:
        """The node's problem document. Empty if there is none.

        A proxy's JSON is ignored, because a proxy does not know the outcome of a write.
        """
        if self._problem is None:
            self._problem = _parse_problem(self.body) if self.header(b"starling-error") else {}
        return self._problem

    @property
    def code(self) -> str | None:
        """The error code, if the response comes from a node and not from a proxy."""
        return self.header(b"starling-error") or self.problem.get("code")

    def json(self) -> Any:
        """Parses the body of a success. A web server may have responded with 200 and an HTML page."""
        try:
            return json.loads(self.body)
        except ValueError as error:
            why = "which is not from a node: is there a proxy, or another server?"
            raise Refused(f"{self.status} without JSON, {why}", status=self.status) from error

    @property
    def request_id(self) -> str | None:
        """The request's id in the node's log."""
        return self.problem.get("request_id") or self.header(b"starling-request-id")

    @property
    def maybe_applied(self) -> bool:
        """Whether a write may have been applied despite this error response.

        A server error from a proxy leaves the outcome unknown.
        """
        return bool(self.problem.get("maybe_applied", self.status >= 500 and not self.problem))

    @property
    def retry_after(self) -> float | None:
        """`Retry-After` in seconds. Ignores a date, which nodes never send."""
        text = self.header(b"retry-after")
        return float(text) if text is not None and text.isdecimal() else None

    @property
    def is_missing(self) -> bool:
        """Whether a node reports a missing key. A proxy's 404 does not count."""
        return self.status == 404 and self.header(b"starling-error") == "not-found"

    @property
    def is_success(self) -> bool:
        """Whether the request succeeded. Siblings and a missing key count as success."""
        return self.status <= 300 or self.status == 304 or self.is_missing

    @property
    def is_about_stored_data(self) -> bool:
        """Whether stored data kept a write from being applied. Programs act on that, or write again."""
        return self.status == 412 or self.is_missing or self.code in (NOT_UNIQUE, HAS_SIBLINGS)

    @property
    def is_busy(self) -> bool:
        """Whether the client should pause the node."""
        return self.status >= 400 and self.code in _BUSY

    @property
    def plain_text(self) -> str:
        """A plain-text error from a proxy or a TLS-only port, shortened to one line."""
        if not (self.header(b"content-type") or "").lower().startswith("text/plain"):
            return ""
        # A character has up to four bytes. Read one extra character to detect truncation.
        start = self.body[: 4 * (_MOST_CHARACTERS + 1)].decode(errors="replace")
        text = " ".join("".join(each if each.isprintable() else " " for each in start).split())
        return text if len(text) <= _MOST_CHARACTERS else f"{text[: _MOST_CHARACTERS - 1]}…"

    def __str__(self) -> str:
        said = self.problem.get("detail") or self.code or self.plain_text or "without an explanation"
        return f"{self.status}, {said}"


type Outcome = Answer | Lost | NoConnection


def _parse_problem(body: bytes) -> dict[str, Any]:
    try:
        problem = json.loads(body)
    except ValueError:
        return {}
    return problem if isinstance(problem, dict) else {}


class Refusal(NamedTuple):
    """The retryable failure of one attempt."""

    reason: str
    maybe_applied: bool
    code: str | None = None
    request_id: str | None = None
    retry_after: float | None = None
    is_untrusted: bool = False


def refusal_of(outcome: Answer | Lost) -> Refusal | None:
    """Returns the reason to retry, or `None` if the outcome is final."""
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
