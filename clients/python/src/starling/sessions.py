"""Sends the requests of a session with their tokens.

Requests for one key are serialized. If two ran concurrently, neither token would cover the other request.
"""

import math
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from .answers import Answer
from .errors import Unavailable
from .forks import PerProcess
from .requests import Deadline, Request
from .sending import Sender
from .steps import Steps, Until
from .tokens import NEW, Tokens
from .turns import Name, Turn, Turns


class Session:
    """The tokens and the queues of one session. Safe for threads."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self._tokens = Tokens()
        self._turns = PerProcess(partial(Turns, sender.now))
        self._lock = PerProcess(threading.Lock)

    def token(self, name: Name) -> str:
        with self._lock.get():
            return self._tokens.of_key(name)

    def resume(self, name: Name, token: str) -> None:
        with self._lock.get():
            self._tokens.resume(name, token)

    def bucket_token(self, bucket: str) -> str | None:
        with self._lock.get():
            return self._tokens.of_bucket(bucket)

    def send(self, names: Sequence[Name], request: Request, deadline: Deadline) -> Steps[Answer]:
        """Sends a request for one key, or a batch with an operation for each name."""
        if request.is_wait:
            if polled := (yield from self._poll(names[0], request, deadline)):
                return polled
            request.waits_until = -math.inf
        with self._queued(names) as turns:
            for turn in turns:
                if not turn.came.done():
                    yield Until(turn.came, deadline.end)
                if not turn.came.done():
                    said = f"earlier calls of the session used the key for {deadline.seconds:g} s"
                    raise Unavailable(f"{said}: try again later", request_id=request.write_id)
            sent = [self.token(name) for name in names]
            request.set_tokens(sent)
            answer = yield from self._sender.send(request, deadline)
            received = request.tokens_in(answer)
            with self._lock.get():
                for name, old, new in zip(names, sent, received, strict=True):
                    self._tokens.advance(name, old, new)
            return answer

    def send_list(self, bucket: str, request: Request, deadline: Deadline) -> Steps[Answer]:
        """Sends the request for a page of an exact bucket."""
        request.set_tokens([self.bucket_token(bucket) or NEW])
        answer = yield from self._sender.send(request, deadline)
        if received := request.tokens_in(answer)[0]:
            with self._lock.get():
                self._tokens.advance_bucket(bucket, received)
        return answer

    def _poll(self, name: Name, request: Request, deadline: Deadline) -> Steps[Answer | None]:
        """Waits for a change outside the queue. Returns `None` if another call has used the key."""
        sent = self.token(name)
        request.set_tokens([sent])
        answer = yield from self._sender.send(request, deadline)
        with self._queued([name]) as (turn,), self._lock.get():
            if not turn.came.done() or self._tokens.of_key(name) != sent:
                return None
            self._tokens.advance(name, sent, request.tokens_in(answer)[0])
        return answer

    @contextmanager
    def _queued(self, names: Sequence[Name]) -> Iterator[list[Turn]]:
        # A batch enters all its queues at one moment, so two batches never wait for each other.
        with self._lock.get():
            turns = [self._turns.get().enter(name) for name in set(names)]
        try:
            yield turns
        finally:
            for turn in turns:
                self._turns.get().leave(turn)
