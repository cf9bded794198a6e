"""Atomic batches: operations on keys of one exact bucket that all take effect, or none does."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Self, Unpack

from .answers import Answer
from .attributes import Attributes, check_attributes
from .batches import operation_json, with_token
from .calls import IF_ABSENT, Calls, bound_to
from .edits import Edit, encode_edit
from .entry import WHATEVER, Edited, Entry, Found, Missing, Present
from .errors import Refused
from .keys import Key, to_text
from .options import OF_EDITS, OF_READS, EditOperations, ReadOptions, Ttl, check_names, check_ttl
from .readings import listed_entry, seen_in_item
from .request_ids import new_request_id
from .requests import Headers, Request
from .steps import Steps
from .values import Body

_BODY = b'{"atomic":true,"operations":[%b]}'


class _Planned(NamedTuple):
    method: str
    key: str
    json: bytes
    stored: Body | None
    """The value of a PUT."""
    edit: Edit | None


class _AtomicRequest(Request):
    def __init__(self, planned: list[_Planned], query: str) -> None:
        headers = [("Content-Type", "application/json")]
        write_id = new_request_id() if any(one.method != "GET" for one in planned) else None
        if write_id:
            headers.append(("Idempotency-Key", write_id))
        body = _BODY % b",".join(one.json for one in planned)
        super().__init__("POST", "/v1/batch", query, headers, body, write_id=write_id)
        self.planned = planned

    def set_tokens(self, tokens: Sequence[str]) -> None:
        operations = map(with_token, (one.json for one in self.planned), tokens, strict=True)
        self.body = _BODY % b",".join(operations)

    def tokens_in(self, answer: Answer) -> list[str | None]:
        return [result.get("session") for result in self.results(answer)]

    def changed_keys(self, answer: Answer) -> list[str]:
        # A proxy's 412 has no results.
        results = answer.problem.get("results", [])
        return [
            one.key for one, result in zip(self.planned, results, strict=False) if result["status"] == 412
        ]

    def results(self, answer: Answer) -> list[dict[str, Any]]:
        try:
            results: list[dict[str, Any]] = answer.json()["results"]
        except Refused, KeyError, TypeError:
            results = []
        if len(results) != len(self.planned):
            raise self._from_no_node(answer, f"{len(results)} results for {len(self.planned)} operations")
        for one, result in zip(self.planned, results, strict=True):
            if one.edit is not None and one.edit.counters_in(result) is None:
                raise self._from_no_node(answer, f"no counters for the edit of {one.key!r}")
        return results

    def _from_no_node(self, answer: Answer, fault: str) -> Refused:
        return Refused(
            f"{fault}: is there a proxy?",
            status=answer.status,
            request_id=self.write_id,
            maybe_applied=self.write_id is not None,
        )


class _Operations[T, D]:
    """Collects the operations of an atomic batch. Nothing is sent before `commit`."""

    def __init__(self, run: Callable[[Steps[Any]], Any], calls: Calls[T]) -> None:
        self._run = run
        self._calls = calls
        self._planned: list[_Planned] = []

    def put(
        self,
        key: Key,
        value: T,
        *,
        replaces: Entry[Any] = WHATEVER,
        if_exists: bool = False,
        ttl: Ttl | None = None,
        content_type: str | None = None,
        meta: Mapping[str, str] | None = None,
    ) -> Self:
        """Stores a value. With `replaces`, the batch fails if the key has changed since that entry."""
        return self._put(
            key, value, bound_to(replaces, key, if_exists), ttl, check_attributes(content_type, meta)
        )

    def create(
        self,
        key: Key,
        value: T,
        *,
        ttl: Ttl | None = None,
        content_type: str | None = None,
        meta: Mapping[str, str] | None = None,
    ) -> Self:
        """Stores a value. The batch fails if the key has one."""
        return self._put(key, value, [IF_ABSENT], ttl, check_attributes(content_type, meta))

    def delete(self, key: Key, *, replaces: Entry[Any] = WHATEVER, if_exists: bool = False) -> Self:
        """Deletes a key. With `replaces`, the batch fails if the key has changed since that entry."""
        return self._add("DELETE", key, bound_to(replaces, key, if_exists))

    def edit(
        self,
        key: Key,
        *,
        replaces: Entry[Any] = WHATEVER,
        if_exists: bool = False,
        ttl: Ttl | None = None,
        **operations: Unpack[EditOperations],
    ) -> Self:
        """Edits a JSON object. The entry has `counters`, and no value.

        The batch fails if `expect` or a bound fails.
        """
        check_names(operations, ("key", "replaces", "if_exists", "ttl", *OF_EDITS))
        edit = encode_edit(operations)
        lifetime = [] if edit.is_check and ttl is None else self._lifetime(ttl)
        return self._add("POST", key, [*bound_to(replaces, key, if_exists), *lifetime], edit=edit)

    def increment(
        self, key: Key, path: str, by: int = 1, *, if_exists: bool = False, ttl: Ttl | None = None
    ) -> Self:
        """Adds to the integer at a path, as `edit` does."""
        return self.edit(key, if_exists=if_exists, ttl=ttl, increment={path: by})

    def get(self, key: Key) -> Self:
        """Reads a key. The read sees the operations before it."""
        return self._add("GET", key, [])

    def check(self, entry: Entry[Any]) -> Self:
        """Reads the key of an entry. The batch fails if the key has changed since that entry."""
        if not isinstance(entry, Entry):
            raise TypeError(f"check takes an entry that was read or written, not {entry!r}")
        return self._add("GET", entry.key, bound_to(entry, entry.key))

    def _put(self, key: Key, value: T, conditions: Headers, ttl: Ttl | None, attributes: Attributes) -> Self:
        fields = [*conditions, *self._lifetime(ttl)]
        return self._add("PUT", key, fields, self._calls.values.form.to_body(value, attributes))

    def _lifetime(self, ttl: Ttl | None) -> Headers:
        lifetime = self._calls.options.ttl if ttl is None else check_ttl(ttl)
        return [("ttl", lifetime)] if lifetime else []

    def _add(
        self, method: str, key: Key, fields: Headers, stored: Body | None = None, edit: Edit | None = None
    ) -> Self:
        named = (f',"{name.lower().replace("-", "_")}":{json.dumps(text)}' for name, text in fields)
        members = "".join(named).encode()
        if stored is not None:
            content_type, meta = stored.attributes
            members += b"," + self._calls.values.form.in_batch(stored.data, content_type)
            members += f',"meta":{json.dumps(dict(meta))}'.encode() if meta else b""
        if edit is not None:
            members += b',"edit":' + edit.json
        operation = operation_json(method, self._calls.bucket, key, members)
        self._planned.append(_Planned(method, to_text(key), operation, stored, edit))
        return self

    def _commit(self, given: Mapping[str, Any]) -> Steps[list[Found[T, D]]]:
        options = self._calls.options.having(given, *OF_READS)
        if not self._planned:
            return []
        request = _AtomicRequest(list(self._planned), options.for_writes)
        keys = (one.key for one in request.planned)
        answer = yield from self._calls.send(keys, request, self._calls.deadline(options))
        results = request.results(answer)
        for result in results:
            self._calls.sender.hints.log_once(result)
        return [self._entry(*done) for done in zip(request.planned, results, strict=True)]

    def _entry(self, planned: _Planned, result: Mapping[str, Any]) -> Found[T, Any]:
        values = self._calls.values
        if planned.stored is not None:
            return Present(planned.key, seen_in_item(result, 1), [planned.stored], values)
        if planned.edit is not None:
            # An edit with only `expect` creates no value, and a key without a value has no ETag.
            if planned.edit.has_expect and not result.get("etag"):
                return Missing(planned.key, seen_in_item(result, 0), [], values)
            return Edited(planned.key, seen_in_item(result, 1), result["counters"], values)
        if result["status"] == 200:
            return listed_entry(result, planned.key, values)
        return Missing(planned.key, seen_in_item(result, 0), [], values)


class Atomic[T, D](_Operations[T, D]):
    """An atomic batch. `Bucket.atomic` begins one."""

    def commit(self, **options: Unpack[ReadOptions]) -> list[Found[T, D]]:
        """Does all operations at one moment, and returns an entry for each.

        If a condition fails, nothing is written, and `Conflict.keys` names the keys that have changed.
        """
        return self._run(self._commit(options))  # type: ignore[no-any-return]


class AsyncAtomic[T, D](_Operations[T, D]):
    """An atomic batch. `AsyncBucket.atomic` begins one."""

    async def commit(self, **options: Unpack[ReadOptions]) -> list[Found[T, D]]:
        """Does all operations at one moment, and returns an entry for each.

        If a condition fails, nothing is written, and `Conflict.keys` names the keys that have changed.
        """
        return await self._run(self._commit(options))  # type: ignore[no-any-return]
