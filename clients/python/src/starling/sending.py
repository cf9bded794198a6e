"""Sends a request to one node after another, until it gets a final response or times out."""

from __future__ import annotations

import math
import re
from typing import Callable

from .answers import NOT_UNIQUE, Answer, Lost, Outcome, refusal_of
from .edits import SenderNames
from .errors import Error
from .hints import Hints
from .history import History
from .nodes import PROBE_SECONDS, Node, Nodes, Route, Standing
from .requests import Deadline, Headers, Request
from .steps import Outgoing, Steps, Try, Wait
from .turns import Turns

# The pause for a busy node that sends no `Retry-After`.
_BUSY_SECONDS = 1.0

_KEY_PATH = re.compile(r"/v1/kv(?:64)?/([^/]+)/")


class Sender:
    """Decides for a client which node is asked, and when."""

    def __init__(self, nodes: Nodes, now: Callable[[], float], headers: Headers) -> None:
        self._nodes = nodes
        self._headers = headers
        self.now = now
        self.turns = Turns(now)
        self.names = SenderNames()
        self.hints = Hints()

    def send(self, request: Request, deadline: Deadline) -> Steps[Answer]:
        """Retries until the request succeeds or reports a missing key, and returns that response.

        Raises `Conflict`, `Refused`, `Unavailable` or `MaybeWritten`.
        """
        history = History(request, deadline)
        while True:
            route = self._nodes.route()
            while not deadline.has_passed(self.now()):
                node = yield from self._next_node(route, deadline)
                if node is None:
                    history.check_trust()
                    break
                request.tries += 1
                outcome = yield from self._try(node, request, deadline)
                if request.in_doubt and (yield from self._ends_doubt(request, outcome, deadline)):
                    request.in_doubt = False
                answer = history.settle(node, outcome)
                if answer is not None:
                    return answer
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

    def _next_node(self, route: Route, deadline: Deadline) -> Steps[Node | None]:
        """The next node to try, or `None` after the last. Paused nodes come last."""
        while route.first:
            node = route.first.popleft()
            standing = self._nodes.standing(node)
            if standing is Standing.OPEN or (
                standing is Standing.DUE and (yield from self._is_back(node, deadline))
            ):
                return node
            route.last.append(node)
        return route.last.popleft() if route.last else None

    def _try(
        self, node: Node, request: Request, deadline: Deadline, longest: float = math.inf
    ) -> Steps[Outcome]:
        began = 0.0

        def prepare() -> Outgoing | None:
            # The wait for a free connection does not count against the node's timeout.
            nonlocal began
            began = self.now()
            if deadline.has_passed(began):
                return None
            waited = max(began, request.waits_until)
            until = min(deadline.of_try(waited), began + longest)
            general = [header for header in self._headers if header[0].lower() not in request.named]
            headers = general + request.headers
            if request.sender_name is not None:
                headers.append(("Starling-Sender", request.sender_name.take()))
            target = request.target(until - waited, waited - began)
            return Outgoing(node.address, request.method, target, headers, request.body, until)

        is_wait = math.isfinite(request.waits_until)
        outcome: Outcome = yield Try(prepare, deadline.end, is_wait, is_edit=request.sender_name is not None)
        if isinstance(outcome, Lost):
            self._nodes.lost(node, began, outcome.reason)
        elif isinstance(outcome, Answer):
            if outcome.is_busy:
                seconds = outcome.retry_after
                self._nodes.busy(node, _BUSY_SECONDS if seconds is None else seconds, str(outcome))
            else:
                self._nodes.answered(node)
        return outcome

    def _is_back(self, node: Node, deadline: Deadline) -> Steps[bool]:
        """Probes whether an unresponsive node is ready again, with a short timeout."""
        question = Request("GET", "/readyz", takes_timeout=False)
        outcome = yield from self._try(node, question, deadline, PROBE_SECONDS)
        return isinstance(outcome, Answer) and refusal_of(outcome) is None
