"""Lets `configure` wait for the indexes that it declares."""

from collections.abc import Mapping
from typing import Any

from .answers import INDEX_BUILDING
from .calls import Calls
from .errors import Error, Refused, Unavailable
from .requests import Deadline, Request
from .steps import Steps, Wait

_INDEX_FAILED = "index-failed"
_POLL_SECONDS = 1.0


def read_properties(calls: Calls[Any], deadline: Deadline) -> Steps[dict[str, Any]]:
    request = Request("GET", f"/v1/buckets/{calls.bucket}", takes_timeout=False)
    answer = yield from calls.sender.send(request, deadline)
    return dict(answer.json())


def is_same_index(wanted: Any, current: Any) -> bool:
    """Whether a patch leaves a definition as it is. `None` stands for no index."""
    if isinstance(wanted, dict) and isinstance(current, dict):
        return _with_defaults({**current, **wanted}) == _with_defaults(current)
    return wanted is None and current is None


def _with_defaults(index: Mapping[str, Any]) -> dict[str, Any]:
    return {**index, "unique": index.get("unique") or False, "prefix": index.get("prefix") or ""}


def indexes_in_state(patch: Mapping[str, Any], current: Mapping[str, Any], state: str) -> list[str]:
    """The indexes that a patch declares, and that have this state.

    An index with another definition counts as `building`: the node may not know the declaration yet.
    """

    def state_of(name: str, wanted: Any) -> Any:
        is_known = is_same_index(wanted, current.get("indexes", {}).get(name))
        return current.get("index_states", {}).get(name, "building") if is_known else "building"

    named = patch["indexes"] if isinstance(patch.get("indexes"), dict) else {}
    return [name for name, wanted in named.items() if wanted is not None and state_of(name, wanted) == state]


def until_built(
    calls: Calls[Any], patch: Mapping[str, Any], current: dict[str, Any], deadline: Deadline
) -> Steps[dict[str, Any]]:
    """Returns the bucket's properties once all indexes that the patch declares are ready."""
    while True:
        if failed := indexes_in_state(patch, current, "failed"):
            raise (yield from _failure(calls, failed[0], deadline))
        building = indexes_in_state(patch, current, "building")
        if not building:
            return current
        if deadline.has_passed(calls.sender.now() + _POLL_SECONDS):
            raise _unfinished(building[0], deadline)
        yield Wait(_POLL_SECONDS)
        try:
            current = yield from read_properties(calls, deadline)
        except Unavailable as error:
            raise _unfinished(building[0], deadline, f" ({error})") from error


def _failure(calls: Calls[Any], index: str, deadline: Deadline) -> Steps[Error]:
    """Queries the index to learn the two duplicate keys. That fails without the right `read`."""
    try:
        yield from calls.sender.send(
            Request("GET", f"/v1/index/{calls.bucket}/{index}", "&limit=1"), deadline
        )
    except Error as error:
        if error.code == _INDEX_FAILED:
            return error
    return Refused(
        f"index {index} has failed, because two keys have the same values: change one of them, and declare "
        "the index again",
        status=409,
        code=_INDEX_FAILED,
    )


def _unfinished(index: str, deadline: Deadline, cause: str = "") -> Unavailable:
    said = f"index {index} is being built, and was not ready within {deadline.seconds:g} s{cause}"
    return Unavailable(f"{said}: call configure again to wait longer", code=INDEX_BUILDING)
