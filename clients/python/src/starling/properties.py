"""Changes the properties of a bucket, which the cluster keeps."""

import json
import re
from collections.abc import Mapping
from typing import Any

from .builds import indexes_in_state, is_same_index, read_properties, until_built
from .calls import Calls
from .errors import Refused
from .options import check_ttl
from .request_ids import new_request_id
from .requests import Deadline, Request
from .steps import Steps

# All nodes have to agree on a change.
_LEAST_SECONDS = 30.0

_UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1_000, "ms": 1}
_DURATION_PART = re.compile(r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h|d)")

# Nodes may omit these properties at these values. Other properties default to node settings.
_DEFAULTS = {
    "ttl": None,
    "group_by": None,
    "exact": False,
    "documents": False,
    "changes": False,
    "declared": False,
}


def configure(calls: Calls[Any], properties: Mapping[str, Any]) -> Steps[dict[str, Any]]:
    """Changes the given properties, and returns all of them. Only a real change needs the right `admin`."""
    patch = {name: _ttl_text(value) if name == "ttl" else value for name, value in properties.items()}
    path, headers = f"/v1/buckets/{calls.bucket}", [("Content-Type", "application/json")]
    body = json.dumps(patch).encode()
    change = Request("PATCH", path, "", headers, body, write_id=new_request_id(), takes_timeout=False)
    deadline = Deadline(max(calls.options.timeout, _LEAST_SECONDS), calls.sender.now())
    patch = json.loads(body)  # Tuples become lists, as in a response.
    try:
        current = dict((yield from calls.sender.send(change, deadline)).json())
    except Refused as refusal:
        if refusal.code != "forbidden":
            raise
        # Read only after trying the PATCH: a stale read could otherwise skip a needed update.
        current = yield from read_properties(calls, deadline)
        if failed := indexes_in_state(patch, current, "failed"):
            refusal.args = (
                f"{refusal} (index {failed[0]} has failed, and only an admin can build it again)",
            )
            raise
        if not _changes_nothing(patch, current):
            raise
    calls.sender.hints.log_once(current)
    return (yield from until_built(calls, patch, current, deadline))


def _ttl_text(ttl: Any) -> str | None:
    """Formats any `ttl` that `put` accepts. Seconds get the largest unit that needs no fraction."""
    if ttl is None or isinstance(ttl, str):
        return None if ttl == "none" else ttl
    ms = int(check_ttl(ttl).removesuffix("ms"))
    return next(f"{ms // unit_ms}{unit}" for unit, unit_ms in _UNITS_MS.items() if ms % unit_ms == 0)


def _changes_nothing(patch: Mapping[str, Any], current: Mapping[str, Any]) -> bool:
    has = {**_DEFAULTS, **current}

    def is_same(name: str, value: Any) -> bool:
        if name == "ttl":
            return _length(value) == _length(has[name])
        if name == "indexes":
            return _are_same_indexes(value, has.get(name, {}))
        if name == "limits":
            return _are_same_limits(value, has.get(name, {}))
        if name == "sites":
            return _are_same_sites(value, has.get(name, []))
        return name in has and has[name] == (_DEFAULTS.get(name) if value is None else value)

    # A drop removes all properties.
    return current.get("dropping") is None and all(is_same(*each) for each in patch.items())


def _are_same_indexes(named: Any, current: Mapping[str, Any]) -> bool:
    if not isinstance(named, dict):
        return named is None and not current
    return all(is_same_index(wanted, current.get(name)) for name, wanted in named.items())


def _are_same_limits(named: Any, current: Mapping[str, Any]) -> bool:
    if not isinstance(named, dict):
        return named is None and not current
    return all(wanted == current.get(name) for name, wanted in named.items())


def _are_same_sites(named: Any, current: list[str]) -> bool:
    if not isinstance(named, list):
        return named is None and not current
    return all(site in current for site in named) and all(site in named for site in current)


def _length(duration: str | None) -> int | str | None:
    """The milliseconds of a duration such as `1h30m`. Anything else is returned as it is."""
    if not duration or _DURATION_PART.sub("", duration):
        return duration
    parts = _DURATION_PART.findall(duration)
    return round(sum(float(number) * _UNITS_MS[unit] for number, unit in parts))
