"""Operations on many keys in one request, some of which may have to be repeated."""

import json
import secrets
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from .answers import NOT_UNIQUE, RETRIED, Answer, Refusal
from .errors import Error, MaybeWritten, NotUnique, Refused, Unavailable
from .keys import Key, to_base64url, to_bytes, to_text
from .pace import Work
from .request_ids import new_request_id
from .requests import Request

_MOST_OPERATIONS = 1_000
_MOST_BYTES = 16 << 20
_HEAD, _TAIL = b'{"operations":[', b"]}"


def operation_json(method: str, bucket: str, key: Key, members: bytes) -> bytes:
    """Encodes an operation as JSON. Each of the additional `members` begins with a comma."""
    raw = to_bytes(key)
    try:
        name = '"key":' + json.dumps(raw.decode(), ensure_ascii=False)
    except UnicodeDecodeError:
        name = f'"key64":"{to_base64url(raw)}"'
    return f'{{"method":"{method}","bucket":"{bucket}",{name}'.encode() + members + b"}"


def with_token(operation: bytes, token: str) -> bytes:
    """Adds a session token to the JSON of an operation."""
    return b'%b,"session":%b}' % (operation[:-1], json.dumps(token).encode())


class Operation:
    """An operation on one key, and its latest result."""

    __slots__ = ("body", "error", "in_doubt", "key", "result")

    def __init__(self, method: str, bucket: str, key: Key, members: bytes = b"") -> None:
        if method != "GET":
            members = f',"idempotency_key":"{secrets.token_hex(16)}"'.encode() + members
        self.body = operation_json(method, bucket, key, members)
        self.key = to_text(key)
        self.in_doubt = False
        self.result: dict[str, Any] = {}
        self.error: Error | None = None

    def take(self, result: dict[str, Any]) -> bool:
        """Records a result. Returns whether it is final, so that no retry is needed."""
        self.result = result
        self.in_doubt = self.in_doubt or bool(result.get("maybe_applied"))
        status = result["status"]
        if result.get("code") == NOT_UNIQUE:
            self.error = NotUnique(result["detail"], index=result.get("index", ""))
        elif status >= 400 and status not in RETRIED and result.get("code") != "not-found":
            self.error = Refused(
                result["detail"], status=status, code=result["code"], maybe_applied=self.in_doubt
            )
        return status not in RETRIED

    @property
    def is_too_large(self) -> bool:
        """Whether a node has refused it because of the size of its value."""
        return self.result.get("status") == 413

    def give_up(self, error: Error) -> None:
        """Fails the operation with its request's error, preferring details from its own last result."""
        said, code = self.result.get("detail", str(error)), self.result.get("code", error.code)
        if self.in_doubt:
            self.error = MaybeWritten(said, code=code, request_id=error.request_id, maybe_applied=True)
        elif isinstance(error, Refused):
            self.error = error
        else:
            self.error = Unavailable(said, code=code, request_id=error.request_id)


class Batch(Request):
    """Operations that go in one request."""

    def __init__(self, operations: list[Operation], query: str, *, writes: bool) -> None:
        write_id = new_request_id() if writes else None
        headers = [("Content-Type", "application/json")]
        body = _HEAD + b",".join(operation.body for operation in operations) + _TAIL
        work = Work.WRITE_MANY if writes else Work.GET_MANY
        super().__init__("POST", "/v1/batch", query, headers, body, write_id=write_id, work=work)
        self._sent = operations
        self.open = operations
        """The operations that still need a retry."""

    def settle(self, answer: Answer) -> Refusal | None:
        """Records the results. If any is final, the remaining operations go into a new request."""
        self.note_doubt()
        try:
            results = answer.json()["results"]
        except Refused:
            self.in_doubt = self.write_id is not None
            raise
        if len(results) != len(self.open):
            return Refusal(f"{len(results)} results for {len(self.open)} operations", maybe_applied=True)
        still_open = [
            operation
            for operation, result in zip(self.open, results, strict=True)
            if not operation.take(result)
        ]
        if len(still_open) < len(self.open):
            self.open = still_open
            return None
        last = [operation.result for operation in still_open]
        return Refusal(
            f"{last[0]['status']}, {last[0].get('detail')}",
            maybe_applied=False,  # Each operation tracks its own doubt.
            retry_after=min(
                (result["retry_after"] for result in last if "retry_after" in result), default=None
            ),
        )

    def set_tokens(self, tokens: Sequence[str]) -> None:
        bodies = map(with_token, (one.body for one in self._sent), tokens, strict=True)
        self.body = _HEAD + b",".join(bodies) + _TAIL

    def tokens_in(self, answer: Answer) -> list[str | None]:
        return [operation.result.get("session") for operation in self._sent]

    def note_doubt(self) -> None:
        """Marks the open operations as in doubt if a response was lost."""
        for operation in self.open:
            operation.in_doubt = operation.in_doubt or self.in_doubt


def in_requests(operations: Iterable[Operation], *, in_session: bool) -> Iterator[list[Operation]]:
    """Divides operations so that each request is within the limits and has no key twice.

    If two operations on one key shared a request, retrying only one could reorder them.
    """
    # Tokens are added later, and grow with the siblings of their keys.
    most_bytes = _MOST_BYTES // 2 if in_session else _MOST_BYTES
    chunk: list[Operation] = []
    keys: set[str] = set()
    size = len(_HEAD + _TAIL)
    for operation in operations:
        more = len(operation.body) + 1
        if chunk and (len(chunk) == _MOST_OPERATIONS or size + more > most_bytes or operation.key in keys):
            yield chunk
            chunk, keys, size = [], set(), len(_HEAD + _TAIL)
        chunk.append(operation)
        keys.add(operation.key)
        size += more
    if chunk:
        yield chunk
