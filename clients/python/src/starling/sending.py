"""Sends a request to one node after another, until it gets a final response or times out."""

import re
from collections.abc import Callable
from functools import partial

from .answers import NOT_UNIQUE, Answer, Outcome
from .attempts import Attempt
from .edits import SenderNames
from .errors import Error
from .forks import PerProcess
from .hints import Hints
from .history import History
from .nodes import Address, Nodes
from .requests import Deadline, Headers, Request
from .steps import Steps, Try, Wait
from .turns import Turns

_KEY_PATH = re.compile(r"/v1/kv(?:64)?/([^/]+)/")


class Sender:
    """Decides for a client which node is asked, and when."""

    def __init__(self, addresses: list[Address], now: Callable[[], float], headers: Headers) -> None:
        self._nodes = PerProcess(partial(Nodes, addresses, now))
        self._skips_paused = False
        self._headers = headers
        self.now = now
        self.turns = PerProcess(partial(Turns, now))
        self.names: PerProcess[SenderNames] = PerProcess(list)
        self.hints = Hints()

    def fail_fast(self) -> None:
        """Makes each call ask only the nodes that are not paused, and each of them once."""
        self._skips_paused = True

    def send(self, request: Request, deadline: Deadline) -> Steps[Answer]:
        """Retries until the request succeeds or reports a missing key, and returns that response.

        Raises `Conflict`, `Refused`, `Unavailable` or `MaybeWritten`.
        """
        history = History(request, deadline)
        while True:
            nodes = self._nodes.get()
            route = nodes.route(skips_paused=self._skips_paused)
            while route and not deadline.has_passed(self.now()):
                attempt = Attempt(nodes, self.now, route, request)
                prepare = partial(attempt.prepare, deadline, self._headers)
                try:
                    outcome = yield Try(
                        prepare, deadline.end, request.is_wait, request.sender_name is not None
                    )
                finally:
                    attempt.end()
                node = attempt.node
                if node is None and route:
                    raise history.give_up("all connections of the client were busy")
                if node is None or not attempt.conclude(node, outcome):
                    continue
                if request.in_doubt and (yield from self._ends_doubt(request, outcome, deadline)):
                    request.in_doubt = False
                answer = history.settle(node, outcome)
                if answer is not None:
                    return answer
            if not route and not route.has_skipped:
                history.check_trust()
            if self._skips_paused:
                raise history.give_up("all nodes are paused")
            seconds = history.next_wait()
            if deadline.has_passed(self.now() + seconds):
                raise history.give_up()
            yield Wait(seconds)

    def _ends_doubt(self, request: Request, outcome: Outcome, deadline: Deadline) -> Steps[bool]:
        """Whether a response proves that no try of a write was applied, and that none will be.

        Only an exact bucket gives that proof: it looks up the `Idempotency-Key` first, and stores the refusal
        under it. In other buckets, an earlier try may be on a replica that is out of reach.
        """
        if not isinstance(outcome, Answer) or "idempotency-key" not in request.named:
            return False
        if outcome.code not in ("precondition-failed", "not-found", NOT_UNIQUE):
            return False
        # Only exact buckets have unique indexes and atomic batches. Other responses look alike everywhere.
        if outcome.code == NOT_UNIQUE or request.path == "/v1/batch":
            return True
        if not (key_path := _KEY_PATH.match(request.path)):
            return False
        question = Request("GET", f"/v1/buckets/{key_path[1]}", takes_timeout=False)
        try:
            properties = (yield from self.send(question, deadline)).json()
        except Error:
            return False
        return isinstance(properties, dict) and properties.get("exact") is True
