"""A request that any node may take, and the time there is for it."""

from __future__ import annotations

import math
from collections.abc import Sequence

from .answers import Answer, Refusal
from .edits import SenderName

# A try gets this part of the deadline, so that there is time for others.
_SHARE = 1 / 3
# A node gets this part of a try, so that its own word comes before the client gives up.
_NODES_PART = 0.9
_MOST_NODE_MS = 60_000
# With less than this part left, a try would hardly be answered, and leave a write in doubt.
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
        """When a try has to end that begins now."""
        return min(now + self.seconds * _SHARE, self.end)


Headers = list[tuple[str, str]]


class Request:
    """A request for any node. It notes whether it may have been done by a try that has failed."""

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
    ) -> None:
        self.method = method
        self.path = path
        self.query = query
        """Encoded, with a `&` before each parameter."""
        self.headers = headers or []
        self.named = {name.lower() for name, _ in self.headers}
        """The names of its headers, in small letters."""
        if write_id and "starling-request-id" not in self.named:
            self.headers = [*self.headers, ("Starling-Request-Id", write_id)]
        self.body = body
        self.write_id = write_id
        """Names a write in the nodes' logs; `None`: the request only reads."""
        self.takes_timeout = takes_timeout
        """Whether nodes take `timeout` with it."""
        self.is_repeatable = is_repeatable
        """Whether it has no second effect when it is sent again."""
        self.in_doubt = False
        self.tries = 0
        self.sender_name: SenderName | None = None
        """Set for an edit. The name is taken only when the first try has a connection."""
        self.waits_until = -math.inf
        """Until when a node may wait for a change before it responds."""

    def target(self, seconds: float, wait_seconds: float = 0.0) -> str:
        """Path and query, for a try that waits for a change and then has so many seconds."""
        if self.takes_timeout:
            node_ms = min(max(round(seconds * 1000 * _NODES_PART), 1), _MOST_NODE_MS)
            wait = f"&wait={math.ceil(wait_seconds * 1000)}ms" if wait_seconds > 0 else ""
            return f"{self.path}?timeout={node_ms}ms{wait}{self.query}"
        return f"{self.path}?{self.query[1:]}" if self.query else self.path

    def settle(self, answer: Answer) -> Refusal | None:
        """Takes a success. Returns why the request needs another try all the same, if it does."""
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
