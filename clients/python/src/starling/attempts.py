"""One attempt of a request: the choice of its node, and what its outcome says about that node."""

import math
from collections.abc import Callable

from .answers import Answer, Lost, Outcome, refusal_of
from .nodes import PROBE_SECONDS, Node, Nodes, Route, Standing
from .request_ids import REQUEST_ID, new_request_id
from .requests import Deadline, Headers, Request
from .steps import Outgoing

# The pause for a busy node that sends no `Retry-After`.
_BUSY_SECONDS = 1.0
# Timers may end this much too early.
_EARLY_SECONDS = 0.002
# A stalled node slows the others for a moment. So a read may leave a healthy node for the stalled one.
_IMPATIENT_TRIES = 2


class Attempt:
    """Sends a request to the next node of its route, or probes that node if it has been unresponsive."""

    __slots__ = (
        "_began",
        "_is_impatient",
        "_is_probe",
        "_nodes",
        "_now",
        "_patience",
        "_request",
        "_route",
        "node",
    )

    def __init__(self, nodes: Nodes, now: Callable[[], float], route: Route, request: Request) -> None:
        self._nodes = nodes
        self._now = now
        self._route = route
        self._request = request
        self.node: Node | None = None
        self._is_probe = False
        self._is_impatient = False
        self._began = 0.0
        self._patience = math.inf

    def prepare(self, deadline: Deadline, general: Headers) -> Outgoing | None:
        """Call it once a connection is free: much can happen to the nodes during the wait."""
        request = self._request
        began = self._began = self._now()
        if deadline.has_passed(began) or (chosen := self._nodes.take_next(self._route)) is None:
            return None
        node, standing = chosen
        self.node = node
        if request.work is not None:
            self._patience = self._nodes.patience(node, request.work, began)
        if standing is Standing.DUE:
            self._is_probe = True
            until = min(deadline.of_try(began), began + min(PROBE_SECONDS, self._patience))
            probe_id = new_request_id()
            headers = [*general, (REQUEST_ID, probe_id)]
            return Outgoing(node.address, "GET", "/readyz", headers, b"", until, probe_id)
        if not request.is_wait:
            node.open_calls.add(self)
        request.tries += 1
        waited = max(began, request.waits_until)
        until = deadline.of_try(waited)
        # The node is told the whole time, because it would otherwise count a timeout.
        target = request.target(until - waited, waited - began)
        is_read = request.write_id is None
        self._is_impatient = is_read and request.tries <= _IMPATIENT_TRIES and bool(self._route.first)
        if self._is_impatient:
            until = min(until, began + self._patience)
        headers = request.headers_with(general)
        return Outgoing(node.address, request.method, target, headers, request.body, until, request.id)

    def end(self) -> None:
        """Stops counting as an open call."""
        if self.node is not None:
            self.node.open_calls.discard(self)

    def conclude(self, node: Node, outcome: Outcome) -> bool:
        """Updates the node's health. Returns `False` after a probe."""
        if not self._is_probe:
            self._note_request(node, outcome)
            return True
        self._note_health(node, outcome)
        if isinstance(outcome, Answer) and refusal_of(outcome) is None:
            self._route.probed = node
        else:
            self._route.last.append(node)
        return False

    def _note_request(self, node: Node, outcome: Outcome) -> None:
        request = self._request
        is_slow = self._now() - self._began >= self._patience - _EARLY_SECONDS
        if request.work is not None and (is_slow or (isinstance(outcome, Answer) and outcome.is_success)):
            self._nodes.record(node, request.work, self._began, is_slow)
        is_given_up = is_slow and self._is_impatient and isinstance(outcome, Lost)
        if not is_given_up:
            self._note_health(node, outcome)

    def _note_health(self, node: Node, outcome: Outcome) -> None:
        if isinstance(outcome, Lost):
            self._nodes.lost(node, self._began, outcome.reason)
        elif isinstance(outcome, Answer):
            if outcome.is_busy:
                seconds = outcome.retry_after
                self._nodes.busy(node, _BUSY_SECONDS if seconds is None else seconds, str(outcome))
            else:
                self._nodes.answered(node)
