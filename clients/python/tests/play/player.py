"""Goes through the steps of a behaviour with a client."""

import base64
import json
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import starling
from starling.entry import Edited

from .matching import Names


def greatest(one: dict[str, float], other: dict[str, float]) -> dict[str, float]:
    """The fields of both, with the greater number where both have one."""
    return {key: max(each[key] for each in (one, other) if key in each) for key in {**one, **other}}


class Player:
    """Plays steps. The callbacks `pause`, `kill` and `restart` implement the steps with those names."""

    def __init__(
        self,
        client: Any,
        bucket: dict[str, Any],
        now: Callable[[], float],
        names: Names,
        special: dict[str, Callable[[Any], None]],
    ) -> None:
        options = {name: value for name, value in bucket.items() if name not in ("holds", "name")}
        if "merge" in options:
            options["merge"] = {"greatest": greatest}[options["merge"]]
        self._client = client
        self._name = bucket["name"]
        self._bucket = getattr(client.client, bucket.get("holds", "json"))(bucket["name"], **options)
        self._now = now
        self._names = names
        self._special = special
        self._seen: dict[str, Any] = {}
        self._position: str | None = None

    def play(self, steps: Iterable[dict[str, Any]]) -> None:
        for step in steps:
            if None in (step.get("start", ""), step.get("end", "")):
                continue  # `None` is no bound, so Python has no bound `null`.
            text = json.dumps(step).replace("{bucket}", self._name)
            if "repeat" not in step:
                self._step(json.loads(text))
            for number in range(1, step.get("repeat", 0) + 1):
                self._step(json.loads(text.replace("{n}", str(number))))

    def _step(self, step: dict[str, Any]) -> None:
        if "call" in step:
            self._call(step)
        elif "together" in step:
            with ThreadPoolExecutor(len(step["together"])) as threads:
                list(threads.map(self.play, step["together"]))
        else:
            ((name, argument),) = step.items()
            self._special[name](argument)

    def _call(self, step: dict[str, Any]) -> None:
        began = self._now()
        result: Any = None
        error: Exception | None = None
        try:
            result = self._do(step)
        except (starling.Error, TypeError, ValueError) as raised:
            if "raises" not in step:
                raise
            error = raised
        seconds = self._now() - began
        assert seconds >= step.get("at_least", 0), f"took only {seconds} s: {step}"
        assert seconds <= step.get("within", 60), f"took {seconds} s: {step}"
        if "raises" in step:
            assert error is not None, f"raised nothing: {step}"
            self._check(step["raises"], _view_error(error))
            assert step.get("says", "") in str(error)
            result = getattr(error, "entry", None)
        if "counts" in step:
            assert len(result) == step["counts"], f"{len(result)} entries: {step}"
        if "gives" in step:
            self._check(step["gives"], _view(result))
        if "as" in step:
            self._seen[step["as"]] = result

    def _check(self, expected: Any, actual: Any) -> None:
        mismatch = self._names.mismatch(expected, actual, "result")
        assert mismatch is None, mismatch

    def _do(self, step: dict[str, Any]) -> Any:
        name, options = step["call"], dict(step.get("options", {}))
        if name == "request":
            options.update((part, step[part]) for part in ("json", "headers") if part in step)
            return self._client.result(
                self._client.client.request(step["method"], step["path"], **options)
            ).json()
        if name in ("token", "resume"):
            return getattr(self._bucket, name)(*_arguments(step))
        if name == "configure":
            return self._client.result(self._bucket.configure(**step["json"]))
        if name == "wait":
            waiting = self._bucket.wait(self._seen[step["entry"]], step["seconds"], **options)
            return self._client.result(waiting)
        if name == "changes":
            since = self._position if step.get("since") == "last" else step.get("since")
            pages = self._bucket.changes(*_arguments(step), since=since, **options)
            taken = self._client.first(pages, step["pages"])
            self._position = taken[-1].next
            return taken
        if name.startswith("find"):
            return self._find(step, options)
        if name == "atomic":
            return self._client.result(self._atomic(step["operations"]).commit(**options))
        if "replaces" in step:
            options["replaces"] = self._seen[step["replaces"]]
        options.update(step.get("edit", {}))
        if name in ("list", "page"):
            options.update((part, step[part]) for part in ("limit", "cursor") if part in step)
        call = getattr(self._bucket, name)
        called = call(*_arguments(step), **options)
        return self._client.listed(called) if name in ("list", "keys") else self._client.result(called)

    def _find(self, step: dict[str, Any], options: dict[str, Any]) -> Any:
        parts = ("start", "end", "prefix", "reverse", "limit", "cursor")
        options.update((part, _scalar(step[part])) for part in parts if part in step)
        equal = map(_scalar, step.get("equal", []))
        called = getattr(self._bucket, step["call"])(step["index"], *equal, **options)
        is_iterator = step["call"] in ("find", "find_keys")
        return self._client.listed(called) if is_iterator else self._client.result(called)

    def _atomic(self, operations: list[dict[str, Any]]) -> Any:
        batch = self._bucket.atomic()
        for operation in operations:
            options = {**operation.get("options", {}), **operation.get("edit", {})}
            if "replaces" in operation:
                options["replaces"] = self._seen[operation["replaces"]]
            arguments = [self._seen[operation["entry"]]] if "entry" in operation else _arguments(operation)
            getattr(batch, operation["call"])(*arguments, **options)
        return batch


def _scalar(value: Any) -> Any:
    """Behaviours write some numbers as `{"integer": "…"}` or `{"float": "…"}`."""
    for name, parse in (("integer", int), ("float", float)):
        if isinstance(value, dict) and name in value:
            return parse(value[name])
    return value


def _arguments(step: dict[str, Any]) -> list[Any]:
    """The positional arguments of a call."""
    arguments: list[Any] = []
    for name in ("key", "value", "ttl", "items", "keys", "prefix", "path", "by", "token"):
        if f"{name}64" in step:
            arguments.append(base64.b64decode(step[f"{name}64"]))
        elif name in step:
            arguments.append(step[name])
    if "change" in step:
        arguments.append(lambda entry: _change(entry, step["change"]))
    return arguments


def _change(entry: Any, change: dict[str, Any]) -> Any:
    if "set" in change:
        entry.value = change["set"]
    for field, number in change.get("add", {}).items():
        entry.value[field] = entry.value.get(field, 0) + number
    if change.get("delete"):
        entry.delete()
    return change.get("return")


def _view(result: Any) -> Any:
    """Converts a call's result to the form in the behaviour files."""
    if isinstance(result, starling.Page):
        return {"entries": _view(result.entries), "next": result.next}
    if isinstance(result, starling.ChangePage):
        marks = {"next": result.next, "reset": result.reset, "caught_up": result.caught_up}
        return {"entries": _view(result.entries), **marks}
    if isinstance(result, list):
        return [_view(one) for one in result]
    if not isinstance(result, starling.Entry):
        return result
    names = ("key", "exists", "siblings", "version", "expires", "revision", "content_type", "meta")
    view = {name: getattr(result, name) for name in (*names, "modified", "counters")}
    view["value"] = None if isinstance(result, Edited) else result.value
    view["staleness"] = None if result.staleness is None else round(result.staleness * 1000)
    view["key64"] = base64.b64encode(result.key.encode("utf-8", "surrogateescape")).decode()
    if isinstance(view["value"], bytes):
        view["value64"] = base64.b64encode(result.value).decode()
    return view


def _view_error(error: Exception) -> dict[str, Any]:
    if not isinstance(error, starling.Error) or isinstance(error, starling.InvalidValue):
        return {"error": "invalid"}
    view: dict[str, Any] = {"error": type(error).__name__, "code": error.code, "request_id": error.request_id}
    view["maybe_applied"] = error.maybe_applied
    if isinstance(error, (starling.SomeFailed, starling.Conflict)):
        view["keys"] = sorted(error.keys)
    if isinstance(error, starling.Conflict):
        view["field"] = error.field
    if isinstance(error, starling.SomeFailed):
        view["errors"] = {key: _view_error(each) for key, each in error.errors.items()}
    if isinstance(error, starling.NotUnique):
        view["index"] = error.index
    if isinstance(error, starling.Siblings):
        view["siblings"] = error.entry.siblings
    return view
