"""`clear` and `drop`."""

from collections.abc import Mapping
from typing import Any

from .errors import Error, MaybeWritten
from .many import BucketCalls
from .options import OF_READS, check_names
from .request_ids import new_request_id
from .requests import Deadline, Request
from .steps import Steps, Wait

# All nodes have to agree on a drop.
_LEAST_SECONDS = 30.0
_POLL_SECONDS = 1.0


def clear(calls: BucketCalls[Any], given: Mapping[str, Any]) -> Steps[None]:
    """Deletes all keys, page by page."""
    check_names(given, OF_READS)
    cursor = None
    while True:
        keys, cursor = yield from calls.page_of_keys("", cursor, given)
        yield from calls.delete_many(keys, given)
        if cursor is None:
            return


def drop(calls: BucketCalls[Any], timeout: float | None) -> Steps[None]:
    """Removes the bucket, and waits until all nodes have done so."""
    usual = calls.options._replace(timeout=max(calls.options.timeout, _LEAST_SECONDS))
    deadline = calls.deadline(usual.having({"timeout": timeout}))
    path = f"/v1/buckets/{calls.bucket}/drop"
    # A second drop would remove the keys that were written since the first.
    request = Request("POST", path, write_id=new_request_id(), takes_timeout=False, is_repeatable=False)
    dropping = (yield from calls.sender.send(request, deadline)).json().get("dropping")
    if dropping is None:
        return
    while not deadline.has_passed(calls.sender.now() + _POLL_SECONDS):
        yield Wait(_POLL_SECONDS)
        if (yield from _finished_drops(calls, deadline)) >= dropping["number"]:
            return
    said = f"the drop of {calls.bucket} has begun, and goes on after {deadline.seconds:g} s"
    raise MaybeWritten(
        f"{said}: see starling cluster status", request_id=request.write_id, maybe_applied=True
    )


def _finished_drops(calls: BucketCalls[Any], deadline: Deadline) -> Steps[int]:
    """Returns 0 if no node tells it."""
    request = Request("GET", "/v1/cluster", "&local=true", takes_timeout=False)
    try:
        answer = yield from calls.sender.send(request, deadline)
        return int(answer.json().get("finished_drops", 0))
    except Error:
        return 0
