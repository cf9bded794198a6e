"""Records the failed attempts of one request, and builds its final error."""

import itertools
import random
from collections.abc import Iterator

from .answers import INDEX_BUILDING, NOT_UNIQUE, Answer, NoConnection, Outcome, Refusal, refusal_of
from .errors import Conflict, Error, MaybeWritten, NotUnique, Refused, Unavailable
from .nodes import Node, log
from .requests import Deadline, Request

_FIRST_WAIT_SECONDS = 0.05
_LONGEST_WAIT_SECONDS = 1.0

# Forked workers may inherit the state of the usual generator, and would then retry in step.
_random = random.SystemRandom()


class History:
    """The attempts of one request."""

    def __init__(self, request: Request, deadline: Deadline) -> None:
        self._request = request
        self._deadline = deadline
        self._refusals: dict[str, Refusal] = {}
        self._last: Refusal | None = None
        self._retry_after: list[float] = []
        self._waits = _waits()

    def settle(self, node: Node, outcome: Outcome) -> Answer | None:
        """Returns the answer if it settles the request, and `None` if another try is needed.

        Raises an error if no other try would help.
        """
        if isinstance(outcome, NoConnection):
            raise self.give_up("all connections of the client were busy")
        refusal = refusal_of(outcome)
        if refusal is None and isinstance(outcome, Answer):
            if not outcome.is_success or (outcome.is_missing and self._request.in_doubt):
                raise self._refused(outcome)
            refusal = self._request.settle(outcome)
            if refusal is None:
                return outcome
        if refusal is not None:
            self._note(node, refusal)
        return None

    def _note(self, node: Node, refusal: Refusal) -> None:
        log.debug("%s at %s has to be repeated: %s", self._request.method, node.name, refusal.reason)
        self._refusals[node.name] = refusal
        # A node that is down must not hide that the index is being built.
        if not self._is_building():
            self._last = refusal
        if refusal.retry_after is not None:
            self._retry_after.append(refusal.retry_after)
        if refusal.maybe_applied and self._request.write_id:
            self._request.in_doubt = True
            if not self._request.is_repeatable:
                raise self.give_up()

    def _is_building(self) -> bool:
        return self._last is not None and self._last.code == INDEX_BUILDING

    def next_wait(self) -> float:
        """The backoff in seconds after all nodes were tried. Honours the shortest `Retry-After`."""
        said, self._retry_after = self._retry_after, []
        own = next(self._waits)
        return min(said, default=0.0) * _random.uniform(1.0, 1.05) or own

    def check_trust(self) -> None:
        """Raises `Refused` if the certificates of all nodes were rejected. Call it once all were asked."""
        if not self._request.in_doubt and all(refusal.is_untrusted for refusal in self._refusals.values()):
            raise Refused(
                f"no node has a trusted certificate ({self._reasons()}): name the cluster's certificate "
                "authority with verify=ssl.create_default_context(cafile=...), and use addresses that the "
                "certificates have",
                request_id=self._request.write_id,
            )

    def _reasons(self) -> str:
        return "; ".join(f"{name}: {refusal.reason}" for name, refusal in self._refusals.items())

    def give_up(self, why: str = "time is up") -> Error:
        """Builds the error after all attempts have failed."""
        reasons = self._reasons() or why
        code = self._last.code if self._last else None
        request_id = (self._last.request_id if self._last else None) or self._request.write_id
        within = f"within {self._deadline.seconds:g} s ({reasons})"
        if self._request.in_doubt:
            said = f"nobody knows whether the write was done {within}"
            return MaybeWritten(
                f"{said}: read the key before you write it again",
                code=code,
                request_id=request_id,
                maybe_applied=True,
            )
        what = "the write was not done" if self._request.write_id else "no node could answer"
        if self._is_building():
            what = "the index is being built, and was not ready"
        return Unavailable(f"{what} {within}: try again later", code=code, request_id=request_id)

    def _refused(self, answer: Answer) -> Error:
        said = f"{self._request.method} {self._request.path}: {answer}"
        code, request_id = answer.code, answer.request_id or self._request.write_id
        if self._request.in_doubt:
            said += "; but an earlier try may have been applied, or may still be"
            if answer.is_about_stored_data:
                return MaybeWritten(said, code=code, request_id=request_id, maybe_applied=True)
        if code == NOT_UNIQUE:
            return NotUnique(said, index=answer.problem.get("index", ""), request_id=request_id)
        if answer.status == 412:
            # If a bound or an `expect` has failed, the response has the ETag of the key's value.
            if ("If-Match", "*") in self._request.headers and not answer.header(b"etag"):
                said = f"{self._request.path} has no value, so nothing was written"
            conflict = Conflict(said, code=code, request_id=request_id, maybe_applied=answer.maybe_applied)
            conflict.keys = self._request.changed_keys(answer)
            conflict.field = answer.problem.get("field")
            return conflict
        maybe_applied = bool(self._request.write_id) and (self._request.in_doubt or answer.maybe_applied)
        return Refused(
            said, status=answer.status, code=code, request_id=request_id, maybe_applied=maybe_applied
        )


def _waits() -> Iterator[float]:
    """Backs off from 50 ms to a second, with jitter so that clients don't all retry at once."""
    for doublings in itertools.count():
        seconds = min(_FIRST_WAIT_SECONDS * 2**doublings, _LONGEST_WAIT_SECONDS)
        yield min(seconds * _random.uniform(0.75, 1.25), _LONGEST_WAIT_SECONDS)
