"""A request that can be sent to any node, and its deadline."""

import math
from collections.abc import Sequence

from .answers import Answer, Refusal
from .edits import SenderName
from .pace import Work
from .request_ids import REQUEST_ID, new_request_id

# One attempt gets this share of the timeout, which leaves time for retries.
_SHARE = 1 / 3
# The node gets this share of an attempt's time, so that its error arrives before the client gives up.
_NODES_PART = 0.9
_MOST_NODE_MS = 60_000
# No attempt starts with less than this share left. It would probably time out, and leave a write in doubt.
_LEAST_PART = 1 / 50

_SESSION = "Starling-Session"


class Deadline:
    """The time that a call has for all of its tries and waits."""

    __slots__ = ("end", "seconds")

    def __init__(self, seconds: float, now: float) -> None:
        self.seconds = seconds
        self.end = now + seconds

    def has_passed(self, now: float) -> bool:
        """Whether there is no time for a try."""
        return self.end - now < self.seconds * _LEAST_PART

    def of_try(self, now: float) -> float:
        """The deadline of an attempt that begins now."""
        return min(now + self.seconds * _SHARE, self.end)


type Headers = list[tuple[str, str]]


class Request:
    """A request for any node. Tracks whether a failed attempt may have applied it."""

    def __init__(
        self,
        method: str,
        path: str,
        query: str = "",
        headers: Headers | None = None,
        body: bytes = b"",
        *,
        write_id: str | None = None,
        takes_timeout: bool = True,
        is_repeatable: bool = True,
        work: Work | None = None,
    ) -> None:
        self.method = method
        self.path = path
        self.query = query
        """Encoded, with a `&` before each parameter."""
        self.headers = headers or []
        self.named = {name.lower() for name, _ in self.headers}
        """The header names, in lower case."""
        if "starling-request-id" in self.named:
            self.id = next(text for name, text in self.headers if name.lower() == "starling-request-id")
        else:
            self.id = write_id or new_request_id()
            self.headers = [*self.headers, (REQUEST_ID, self.id)]
        self.body = body
        self.write_id = write_id
        """Names a write in the nodes' logs; `None`: the request only reads."""
        self.takes_timeout = takes_timeout
        """Whether the endpoint accepts the `timeout` parameter."""
        self.is_repeatable = is_repeatable
        """Whether the request is idempotent."""
        self.work = work
        """`None` if the request's time says nothing about a node."""
        self.in_doubt = False
        self.tries = 0
        self.sender_name: SenderName | None = None
        """Set for an edit. The name is taken only when the first try has a connection."""
        self.waits_until = -math.inf
        """Until when a node may wait for a change before it responds."""

    @property
    def is_wait(self) -> bool:
        return self.waits_until > -math.inf

    def headers_with(self, general: Headers) -> Headers:
        """The headers of an attempt. The request's own ones replace the client's."""
        headers = [header for header in general if header[0].lower() not in self.named] + self.headers
        if self.sender_name is not None:
            headers.append(("Starling-Sender", self.sender_name.take()))
        return headers

    def target(self, seconds: float, wait_seconds: float = 0.0) -> str:
        """Path and query of an attempt that waits `wait_seconds` for a change, plus a timeout."""
        if self.takes_timeout:
            node_ms = min(max(round(seconds * 1000 * _NODES_PART), 1), _MOST_NODE_MS)
            wait = f"&wait={math.ceil(wait_seconds * 1000)}ms" if wait_seconds > 0 else ""
            return f"{self.path}?timeout={node_ms}ms{wait}{self.query}"
        return f"{self.path}?{self.query[1:]}" if self.query else self.path

    def settle(self, answer: Answer) -> Refusal | None:
        """Inspects a successful response. Returns a reason to retry anyway, if there is one."""
        return None

    def set_tokens(self, tokens: Sequence[str]) -> None:
        """Takes a session token for each of its keys."""
        (token,) = tokens
        self.headers = [*(header for header in self.headers if header[0] != _SESSION), (_SESSION, token)]

    def tokens_in(self, answer: Answer) -> list[str | None]:
        """The new session token for each of its keys, from the response that has settled it."""
        return [answer.header(b"starling-session")]

    def changed_keys(self, answer: Answer) -> list[str]:
        """The keys that a 412 names, if the request has several."""
        return []
